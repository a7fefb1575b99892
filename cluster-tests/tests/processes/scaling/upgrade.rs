//! A scaled, secured cluster of the last release, which is upgraded and rolled back under traffic.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use raftmq_cluster_tests::released::released_binary;

use super::*;

/// Sends messages until the returned sender is dropped. The thread returns the acknowledged ones.
fn start_traffic(cluster: &Cluster, token: &str) -> (Sender<()>, JoinHandle<Vec<String>>) {
    let mut folder = Folder::new();
    folder.set_variable("RAFTMQ_CLIENT_TOKEN", token);
    let nodes = FOUNDERS.map(|node| cluster.address(node, PortKind::Admin));
    let (running, end) = channel();
    let send_all = move || {
        let numbers = (0..900)
            .take_while(|_| end.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout));
        let is_sent = |number: &usize| {
            folder.run(&format!("send Orders m{number}. --addr {}", nodes[number % 3])).0 == 0
        };
        numbers.filter(is_sent).map(|number| format!("m{number}.")).collect()
    };
    (running, std::thread::spawn(send_all))
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn scaled_cluster_upgrades_and_rolls_back_during_a_change() {
    let released = Some(released_binary().unwrap());
    let mut cluster = Cluster { binary: released.clone(), ..Cluster::with_access_control() };
    cluster.start(&FOUNDERS);
    let [kept, local, revoked @ ..] = ["kept", "local", "u0", "u1", "u2", "u3", "u4"].map(|name| {
        let output = cluster.succeed(1, &format!("user add {name} --role own"));
        output.lines().find(|line| line.starts_with(&format!("{name}:"))).unwrap().to_owned()
    });
    cluster.start(&[4]);
    for command in [
        "cluster add-broker broker-b --replicas 1 --yes",
        "user remove local --broker broker-b --yes",
        "settings set max_topics 900 --yes",
        "settings set max_topics 800 --broker broker-b --yes",
        "topic create Orders --queues 1",
        "topic create Invoices --queues 2",
        "send Invoices unread --queue broker-b/1",
        "group create billing",
        "offset reset billing Invoices --to first --yes",
        "topic resize Invoices --queues 1 --yes --detach",
    ] {
        cluster.succeed(1, command);
    }
    let (running, traffic) = start_traffic(&cluster, &kept);
    let broker_a = cluster.client_address(1, 10_911);
    let broker_b = cluster.client_address(4, 10_921);
    let revoke_while_broker_b_is_down = |cluster: &mut Cluster, number: usize| {
        cluster.kill(4);
        wait_until("the removal", || {
            cluster.run(1, &format!("user remove u{number} --yes")).1.contains("retries the change")
        });
        cluster.spawn(4, &format!("--join-cluster {}", cluster.address(1, PortKind::Admin)));
        wait_until("the logins", || {
            assert_ne!(broker_code(broker_b, &revoked[number]), ACCEPTED);
            broker_code(broker_b, &kept) == ACCEPTED
        });
        wait_until("the stored removal", || {
            !cluster.succeed(4, "user list --broker broker-b").contains(&format!("u{number}"))
        });
    };
    for (number, binary) in [None, released, None].into_iter().enumerate() {
        cluster.binary = binary;
        revoke_while_broker_b_is_down(&mut cluster, number);
        for node in FOUNDERS {
            stop(cluster.processes.remove(&node).unwrap());
            cluster.start(&[node]);
        }
    }
    for (number, broker) in [(3, "broker-a"), (4, "broker-b")] {
        wait_until("the end of the upgrade", || {
            cluster.run(1, &format!("cluster finish-upgrade --broker {broker} --yes")).0 == 0
        });
        cluster.succeed(1, &format!("group create after-{broker}"));
        revoke_while_broker_b_is_down(&mut cluster, number);
    }

    assert_eq!(cluster.json(1, "cluster layout")["change"]["state"], "running");
    cluster.succeed(1, "offset reset billing Invoices --to last --yes");
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
    drop(running);
    let sent = traffic.join().unwrap();
    assert!(!sent.is_empty());
    wait_until("all messages", || {
        let stored = cluster.json(1, "message list Orders --limit 1000").to_string();
        sent.iter().all(|body| stored.contains(body))
    });
    assert!(
        revoked
            .iter()
            .all(|token| [broker_a, broker_b].iter().all(|broker| broker_code(*broker, token) != ACCEPTED))
    );
    assert_eq!([broker_a, broker_b].map(|broker| broker_code(broker, &local) == ACCEPTED), [true, false]);
    wait_until("the differences", || {
        let overview = cluster.succeed(1, "cluster overview");
        overview.contains("max_topics") && overview.contains("does not have these users: local.")
    });
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn backup_from_before_the_upgrade_gets_the_users_that_were_changed_since() {
    let mut cluster = Cluster { binary: Some(released_binary().unwrap()), ..Cluster::with_access_control() };
    cluster.start(&FOUNDERS);
    let token = |cluster: &Cluster, command: &str| {
        let output = cluster.succeed(1, command);
        output.lines().find(|line| line.contains(':') && !line.contains(' ')).unwrap().to_owned()
    };
    let [kept, widened, replaced, removed, disabled] = ["kept", "widened", "renewed", "removed", "disabled"]
        .map(|name| token(&cluster, &format!("user add {name} --role own")));
    cluster.start(&[4]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.succeed(1, "user set disabled --enabled false --broker broker-b --yes");
    cluster.succeed(4, "backup backups --broker broker-b");
    cluster.binary = None;
    for node in 1..=4 {
        if node == 4 {
            let (status, text) = cluster.run(1, "cluster finish-upgrade --yes");
            assert!(status != 0 && text.contains("node 4 still runs an earlier release"), "{text}");
        }
        stop(cluster.processes.remove(&node).unwrap());
        cluster.start(&[node]);
    }
    wait_until("the end of the upgrade", || cluster.run(1, "cluster finish-upgrade --yes").0 == 0);
    cluster.succeed(1, "user set widened --allow Topic:Orders=Pub --yes");
    cluster.succeed(1, "user set disabled --allow Topic:Orders=Pub --yes");
    cluster.succeed(1, "user remove removed --yes");
    let renewed = token(&cluster, "user set renewed --new-secret --yes");

    cluster.kill(4);
    fs::remove_dir_all(cluster.folder.path("n4/groups/broker-b")).unwrap();
    cluster.folder.expect("restore backups --dir n4/groups/broker-b --id 4 --broker broker-b", 0, "");
    cluster.start(&[4]);
    let is_accepted = |token: &String| broker_code(cluster.client_address(4, 10_921), token) == ACCEPTED;
    wait_until("the logins", || {
        assert!(![&replaced, &removed, &disabled].into_iter().any(is_accepted));
        [&kept, &widened, &renewed].into_iter().all(is_accepted)
    });
}
