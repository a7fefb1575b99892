//! A replaced secret or a removed account never logs in again, however the nodes and broker groups of a cluster change.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Child;

use raftmq_client::{ClientConfig, Connection};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext};

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};

const INITIAL_ACL: &str = "accounts:
- {accessKey: admin, secretKey: first-secret, admin: true}
- {accessKey: client, secretKey: client-secret, admin: true}";
const FIRST_ADMIN: &str = "admin:first-secret";
const FIRST_CLIENT: &str = "client:client-secret";
const ACCESS_FLAGS: &str = "--acl --acl-key-file acl.key";
/// The number of nodes for which a cluster has ports.
const NODES_MAX: u64 = 3;

/// Nodes that enforce access control, and that all have the same `initial_acl_file`. Commands log in with the nodes' key.
struct SecuredCluster {
    folder: Folder,
    guard: ProcessGroupGuard,
    /// The ports of each node, and a block with the client port of its second broker group.
    ports: BTreeMap<u64, [PortBlock; 2]>,
    processes: BTreeMap<u64, Child>,
}

impl SecuredCluster {
    fn new() -> Self {
        let mut folder = Folder::new();
        fs::write(folder.path("acl.key"), "the key of this cluster").unwrap();
        fs::write(folder.path("plain_acl.yml"), INITIAL_ACL).unwrap();
        folder.set_variable("RAFTMQ_CLIENT_ACL_KEY_FILE", "acl.key");
        let ports = (1..=NODES_MAX).map(|node| (node, [(); 2].map(|()| PortBlock::reserve().unwrap())));
        let guard = ProcessGroupGuard::new().unwrap();
        Self { folder, guard, ports: ports.collect(), processes: BTreeMap::new() }
    }

    fn address(&self, node: u64, kind: PortKind) -> SocketAddr {
        self.ports[&node][0].addr(kind)
    }

    fn second_group_address(&self, node: u64) -> SocketAddr {
        self.ports[&node][1].addr(PortKind::Client)
    }

    /// Starts a node with one or two broker groups, which it shares with `peers`.
    fn start(&mut self, node: u64, groups: &[&str], peers: &[u64], name_servers: &[u64]) {
        let peers: Vec<_> =
            peers.iter().map(|peer| format!("{peer}={}", self.address(*peer, PortKind::Raft))).collect();
        let name_servers: Vec<_> =
            name_servers.iter().map(|host| self.address(*host, PortKind::NameServer).to_string()).collect();
        let mut command = format!(
            "broker --found --id {node} --dir n{node} {} --broker-name {} --peers {} --namesrv {} --drain 0 \
             --segment-size 1MiB {ACCESS_FLAGS} --initial-acl-file plain_acl.yml",
            address_flags(&self.ports[&node][0]),
            groups[0],
            peers.join(","),
            name_servers.join(";"),
        );
        if let Some(second) = groups.get(1) {
            command += &format!(" --group {second}={}", self.second_group_address(node));
        }
        self.spawn(node, &command);
    }

    fn spawn(&mut self, node: u64, command: &str) {
        let log = fs::File::create(self.folder.path(&format!("n{node}.log"))).unwrap();
        let mut command = self.folder.command(command);
        command.stdout(log.try_clone().unwrap()).stderr(log).process_group(self.guard.process_group());
        self.processes.insert(node, command.spawn().unwrap());
    }

    fn stop(&mut self, node: u64) {
        stop(self.processes.remove(&node).unwrap());
    }

    fn wait_until_ready(&self, node: u64) {
        let ready = format!("admin --addr {} ready", self.address(node, PortKind::Admin));
        wait_until("a ready node", || self.folder.run(&ready).0 == 0);
    }

    /// Runs a command at a node, and returns its output.
    #[track_caller]
    fn manage(&self, node: u64, command: &str) -> String {
        let command = format!("{command} --addr {}", self.address(node, PortKind::Admin));
        self.folder.expect(&command, 0, "").trim().to_owned()
    }

    /// Revokes both logins of the initial file and adds a user. Returns the tokens that are valid afterwards.
    fn replace_initial_logins(&self, node: u64) -> [String; 2] {
        self.manage(node, "user remove client");
        ["user set admin --new-secret", "user add shop --role view"].map(|command| self.manage(node, command))
    }

    /// Returns the status with which a node's HTTP port answers a login.
    fn http_status(&self, node: u64, token: &str) -> u16 {
        self.http_answer(node, "session", token)[9..12].parse().unwrap()
    }

    fn http_answer(&self, node: u64, operation: &str, token: &str) -> String {
        let mut stream = TcpStream::connect(self.address(node, PortKind::Admin)).unwrap();
        let head = format!("GET /api/v1/{operation} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close");
        write!(stream, "{head}\r\nAuthorization: Bearer {token}\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    fn name_server_code(&self, node: u64, token: &str) -> Option<i32> {
        answer_code(self.address(node, PortKind::NameServer), token, request::GET_BROKER_CLUSTER_INFO)
    }
}

pub(super) const ACCEPTED: Option<i32> = Some(response::SUCCESS);
const REFUSED: Option<i32> = Some(response::NO_PERMISSION);

/// Makes a request that every member answers by itself, and that needs a user with a role.
pub(super) fn broker_code(address: SocketAddr, token: &str) -> Option<i32> {
    answer_code(address, token, request::GET_BROKER_CONFIG)
}

/// Returns the code of the answer to a signed request, or `None` if there is no answer.
fn answer_code(address: SocketAddr, token: &str, code: i32) -> Option<i32> {
    code_of_answer(address, token, Command::request(code, Ext::new()))
}

fn code_of_answer(address: SocketAddr, token: &str, request: Command) -> Option<i32> {
    let (name, secret) = token.split_once(':').unwrap();
    let world = ClientConfig::new("").with_credentials(name, secret).world;
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let connection = Connection::connect(&*world.network, &address.to_string(), TIMEOUT, 1).await.ok()?;
        Some(connection.call(request, TIMEOUT).await.ok()?.code)
    })
}

#[test]
fn removed_node_follows_the_users_of_its_cluster() {
    let mut cluster = SecuredCluster::new();
    for node in [1, 2] {
        cluster.start(node, &["broker-a", "broker-b"], &[1, 2], &[1, 2]);
    }
    for node in [1, 2] {
        cluster.wait_until_ready(node);
    }
    assert_eq!(cluster.http_status(1, FIRST_ADMIN), 200);

    cluster.manage(2, "member remove 1 --broker broker-a");
    let admin = cluster.manage(2, "user set admin --new-secret");
    wait_until("the new secret", || cluster.name_server_code(1, &admin) == ACCEPTED);
    assert_eq!(cluster.name_server_code(1, FIRST_ADMIN), REFUSED);
    assert_eq!(broker_code(cluster.address(1, PortKind::Client), FIRST_ADMIN), REFUSED);
    assert_eq!([FIRST_ADMIN, &admin].map(|token| cluster.http_status(1, token)), [401, 200]);

    // The node now leaves its last broker group, and restarts with nothing but outdated users on its disk.
    cluster.manage(2, "member remove 1 --broker broker-b");
    cluster.stop(1);
    cluster.manage(2, "user remove client");
    cluster.start(1, &["broker-a", "broker-b"], &[1, 2], &[1, 2]);
    wait_until("the current users", || {
        assert_ne!(cluster.name_server_code(1, FIRST_CLIENT), ACCEPTED);
        assert_ne!(broker_code(cluster.second_group_address(1), FIRST_CLIENT), ACCEPTED);
        broker_code(cluster.second_group_address(1), FIRST_CLIENT) == REFUSED
            && cluster.name_server_code(1, &admin) == ACCEPTED
    });
}

/// Asserts that node 1, which is no longer part of broker-a, changes and shows the current users of that broker group.
fn expect_revocation_through_removed_node(cluster: &SecuredCluster) {
    cluster.manage(1, "user remove client");
    wait_until("the revocation", || {
        broker_code(cluster.address(2, PortKind::Client), FIRST_CLIENT) == REFUSED
    });
    let users = cluster.manage(1, "user list --broker broker-a");
    assert!(users.contains("broker-a has 1 users") && !users.contains("outdated"), "{users}");
}

#[test]
fn removed_node_revokes_a_login_on_the_broker_group_that_it_has_left() {
    let mut cluster = SecuredCluster::new();
    for node in [1, 2] {
        cluster.start(node, &["broker-a", "broker-b"], &[1, 2], &[1, 2]);
    }
    for node in [1, 2] {
        cluster.wait_until_ready(node);
    }
    cluster.manage(2, "member remove 1 --broker broker-a");
    expect_revocation_through_removed_node(&cluster);
}

#[test]
fn node_that_was_down_during_its_removal_revokes_a_login() {
    let mut cluster = SecuredCluster::new();
    for node in [1, 2, 3] {
        cluster.start(node, &["broker-a", "broker-b"], &[1, 2, 3], &[2]);
    }
    for node in [1, 2, 3] {
        cluster.wait_until_ready(node);
    }
    cluster.stop(1);
    cluster.manage(2, "member remove 1 --broker broker-a");
    cluster.start(1, &["broker-a", "broker-b"], &[1, 2, 3], &[2]);
    let ready = format!("admin --addr {} ready", cluster.address(1, PortKind::Admin));
    wait_until("the news of the removal", || cluster.folder.run(&ready).1.contains("is not a member of"));
    expect_revocation_through_removed_node(&cluster);
}

#[test]
fn copy_never_takes_away_the_last_super_user() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    cluster.wait_until_ready(1);
    cluster.manage(1, "user remove client --broker broker-b");
    cluster.manage(1, "user set admin --new-secret --broker broker-b");

    // The two broker groups agree on no user, so a third one gets none.
    cluster.start(2, &["broker-c"], &[2], &[1]);
    wait_until("the warning", || {
        let log = fs::read_to_string(cluster.folder.path("n2.log")).unwrap();
        log.lines().any(|line| line.contains("no-users") && line.contains("raftmq user copy --from NAME"))
    });
    let copy = format!("user copy --from broker-c --addr {}", cluster.address(1, PortKind::Admin));
    let refusal = "broker-a would have no super user, because broker-c has none enabled";
    cluster.folder.expect(&copy, 6, refusal);
    cluster.manage(1, "user add owner --role own --broker broker-c");
    cluster.manage(1, "user set owner --enabled false --force --broker broker-c");
    cluster.folder.expect(&copy, 6, refusal);
    assert_eq!(cluster.http_status(1, FIRST_ADMIN), 200);

    cluster.manage(1, "user copy --from broker-a");
    assert_eq!(broker_code(cluster.address(2, PortKind::Client), FIRST_ADMIN), ACCEPTED);
}

#[test]
fn last_super_user_goes_only_by_force() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    cluster.wait_until_ready(1);
    cluster.manage(1, "user set client --enabled false");
    let demotion = "accounts:\n- {accessKey: admin, secretKey: first-secret, admin: false}";
    fs::write(cluster.folder.path("plain_acl.yml"), demotion).unwrap();
    for change in [
        "user remove admin",
        "user set admin --role view",
        "user set admin --enabled false",
        "config import plain_acl.yml",
    ] {
        let command = format!("{change} --addr {}", cluster.address(1, PortKind::Admin));
        cluster.folder.expect(&command, 6, "admin is the last enabled super user");
    }
    let deletion = Command::request(request::AUTH_DELETE_USER, [("username", "admin")].into_iter().collect());
    let code = code_of_answer(cluster.address(1, PortKind::Client), FIRST_ADMIN, deletion);
    assert_eq!(code, Some(response::SYSTEM_ERROR));
    assert_eq!(cluster.http_status(1, FIRST_ADMIN), 200);

    cluster.manage(1, "user remove admin --force");
    assert_eq!(cluster.http_status(1, FIRST_ADMIN), 401);
}

#[test]
fn right_to_update_neither_creates_a_consumer_group_nor_reads_a_message() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    cluster.wait_until_ready(1);
    for group in ["billing", "audit"] {
        cluster.manage(1, &format!("group create {group}"));
    }
    let token = cluster.manage(1, "user add mover --role view --allow Group:*=Update --allow Topic:*=Update");
    let mut mover = Folder::new();
    mover.set_variable("RAFTMQ_CLIENT_TOKEN", &token);
    let expect = |command: &str, status, text| {
        mover.expect(
            &format!("{command} --yes --addr {}", cluster.address(1, PortKind::Admin)),
            status,
            text,
        );
    };
    expect("offset copy billing audit", 0, "has the offsets");
    expect("offset copy billing fresh", 4, "would have to be created");
    let clone_to = |destination: &str| {
        let fields = [("srcGroup", "billing"), ("destGroup", destination), ("offline", "true")];
        let request = Command::request(request::CLONE_GROUP_OFFSET, fields.into_iter().collect());
        code_of_answer(cluster.address(1, PortKind::Client), token.trim(), request)
    };
    wait_until("the copy of mqadmin", || clone_to("audit") == Some(response::SUCCESS));
    assert_eq!(clone_to("fresh"), Some(response::NO_PERMISSION));
    assert!(!cluster.manage(1, "group list").contains("fresh"));
    expect("message skip Orders broker-a/0/0 --group billing", 4, "Orders");
    expect("message resend Orders broker-a/0/0 --group billing", 4, "Orders");

    cluster.manage(1, "user set mover --allow Group:*=Create,Update --allow Topic:*=Get,Update");
    expect("offset copy billing fresh", 0, "has the offsets");
    assert_eq!(clone_to("cloned"), Some(response::SUCCESS));
    expect("message skip Orders broker-a/0/0 --group billing", 3, "there is no topic");
    cluster.manage(1, "user set mover --allow Group:audit=All");
    expect("offset copy billing audit", 4, "billing");
    cluster.manage(1, "user set mover --deny Topic:Payroll=All --deny Topic:%DLQ%billing=All");
    expect("dlq resend billing --all --containing salary", 4, "%DLQ%billing");
    expect("group discard-deferred billing", 4, "all topics");
    expect("dlq resend audit --all --containing salary", 4, "all topics");
    cluster.manage(1, "user set mover --allow Group:billing=All");
    cluster.manage(1, "group create canary --lane-of billing --lane-rule 5%");
    expect("offset copy billing audit --topic Orders", 4, "canary");
    let fields = [("srcGroup", "billing"), ("destGroup", "audit"), ("topic", "Orders"), ("offline", "true")];
    let copy_of_mqadmin = || {
        let request = Command::request(request::CLONE_GROUP_OFFSET, fields.into_iter().collect());
        code_of_answer(cluster.address(1, PortKind::Client), token.trim(), request)
    };
    assert_eq!(copy_of_mqadmin(), Some(response::NO_PERMISSION));
    cluster.manage(1, "user set mover --allow Group:canary=All");
    assert_eq!(copy_of_mqadmin(), Some(response::SUCCESS));
}

#[test]
fn lower_role_is_refused_while_another_rule_grants_the_higher_one() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a"], &[1], &[1]);
    cluster.wait_until_ready(1);
    cluster.manage(1, "user add wide --allow *=All");
    let mut owner = Folder::new();
    owner.set_variable("RAFTMQ_CLIENT_TOKEN", &cluster.manage(1, "user add owner --role own"));
    let command = format!("user set wide --role view --addr {}", cluster.address(1, PortKind::Admin));
    owner.expect(&command, 2, "would still give it the role operate");
    owner.expect(&format!("{command} --revoke *"), 0, "");
    owner.expect(&format!("{command} --revoke Topic:typo"), 0, "had no rule for exactly Topic:typo");
    owner.expect(&format!("{command} --deny *=All"), 0, "come before this denial");
}

#[test]
fn login_names_the_name_servers_while_the_initial_file_waits_for_one() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a"], &[1], &[1, 2]);
    wait_until("the HTTP port", || TcpStream::connect(cluster.address(1, PortKind::Admin)).is_ok());
    let answer = cluster.http_answer(1, "session", FIRST_ADMIN);
    assert!(answer.contains("all name servers") && !answer.contains("set initial_acl_file"), "{answer}");
}

#[test]
fn node_without_a_leader_keeps_only_the_users_that_other_groups_have_not_changed() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a"], &[1, 2], &[1, 3]);
    cluster.start(2, &["broker-a"], &[1, 2], &[1, 3]);
    cluster.start(3, &["broker-b"], &[3], &[1, 3]);
    for node in [1, 2, 3] {
        cluster.wait_until_ready(node);
    }
    cluster.stop(2);
    cluster.manage(3, "user remove client --broker broker-b");
    wait_until("the revocation", || cluster.name_server_code(1, FIRST_CLIENT) == REFUSED);
    assert_eq!([FIRST_CLIENT, FIRST_ADMIN].map(|token| cluster.http_status(1, token)), [401, 200]);
}

/// Waits until a broker accepts the current tokens. It must not accept those of the initial file at any time.
fn expect_only_current_logins(broker: SocketAddr, tokens: &[String]) {
    wait_until("the current users", || {
        let revoked = [FIRST_ADMIN, FIRST_CLIENT].map(|token| broker_code(broker, token));
        assert!(!revoked.contains(&ACCEPTED), "{revoked:?}");
        revoked == [REFUSED; 2] && tokens.iter().all(|token| broker_code(broker, token) == ACCEPTED)
    });
}

#[test]
fn group_that_is_added_to_a_node_copies_the_current_users() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a"], &[1], &[1]);
    cluster.wait_until_ready(1);
    let tokens = cluster.replace_initial_logins(1);
    cluster.stop(1);
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    expect_only_current_logins(cluster.second_group_address(1), &tokens);
}

#[test]
fn group_on_a_new_node_waits_for_the_users_of_a_group_that_is_down() {
    let mut cluster = SecuredCluster::new();
    let name_server = cluster.address(3, PortKind::NameServer);
    cluster.spawn(3, &format!("namesrv --listen {name_server} --dir names {ACCESS_FLAGS}"));
    cluster.start(1, &["broker-b"], &[1], &[3]);
    cluster.wait_until_ready(1);
    let tokens = cluster.replace_initial_logins(1);
    wait_until("the name server's users", || cluster.name_server_code(3, &tokens[1]) == ACCEPTED);
    cluster.stop(1);

    // The name of the new group sorts first, so the name server would take its users.
    cluster.start(2, &["broker-a"], &[2], &[3]);
    let new_broker = cluster.address(2, PortKind::Client);
    let change = format!("user add early --addr {}", cluster.address(2, PortKind::Admin));
    wait_until("the refusal of a change", || {
        let (status, output) = cluster.folder.run(&change);
        assert_ne!(status, 0, "{output}");
        output.contains("no broker group that stores the users is running")
    });
    assert_eq!(broker_code(new_broker, FIRST_ADMIN), Some(response::SERVICE_NOT_AVAILABLE));

    cluster.start(1, &["broker-b"], &[1], &[3]);
    expect_only_current_logins(new_broker, &tokens);
}

#[test]
fn overview_names_the_users_that_differ_until_they_are_copied() {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    cluster.wait_until_ready(1);
    let viewer = cluster.manage(1, "user add viewer --role view");
    cluster.manage(1, "user remove client --broker broker-a");
    let tokens = ["user set admin --new-secret", "user add shop --role view"]
        .map(|command| cluster.manage(1, &format!("{command} --broker broker-a")));
    let overview = |token: &str| cluster.http_answer(1, "overview", token);
    let details = "These users exist on broker-b, but not on the other broker group: client. On broker-b, \
                   these users have a different secret or different rights: admin. broker-b does not have \
                   these users: shop.";
    wait_until("the finding", || overview(&tokens[0]).contains(details));
    let for_viewer = overview(&viewer);
    assert!(for_viewer.contains("broker-b has other users") && !for_viewer.contains("shop"), "{for_viewer}");

    let mistake = format!("user copy --from broker-x --addr {}", cluster.address(1, PortKind::Admin));
    assert!(cluster.folder.run(&mistake).1.contains("choose from broker-a, broker-b"));
    cluster.manage(1, "user copy --from broker-a");
    expect_only_current_logins(cluster.second_group_address(1), &tokens);
    wait_until("the end of the finding", || !overview(&viewer).contains("other users"));
}

#[test]
fn restored_group_gets_the_users_that_were_changed_since_its_backup() {
    let mut cluster = separate_groups();
    let unchanged = [cluster.manage(2, "user add viewer --role view")];
    assert!(cluster.manage(2, "backup backups").contains("broker-a is left out"));
    let tokens = cluster.replace_initial_logins(1);
    cluster.stop(2);
    fs::remove_dir_all(cluster.folder.path("n2")).unwrap();
    cluster.folder.expect("restore backups --dir n2 --id 2", 0, "");

    cluster.start(2, &["broker-b"], &[2], &[1]);
    let restored = cluster.address(2, PortKind::Client);
    expect_only_current_logins(restored, &unchanged);
    expect_only_current_logins(restored, &tokens);
    assert!(!cluster.manage(2, "user list --broker broker-b").contains("client"));
}

/// Starts two broker groups that share only their name server, and know of each other.
fn separate_groups() -> SecuredCluster {
    let mut cluster = SecuredCluster::new();
    cluster.start(1, &["broker-a"], &[1], &[1]);
    cluster.start(2, &["broker-b"], &[2], &[1]);
    [1, 2].into_iter().for_each(|node| cluster.wait_until_ready(node));
    wait_until("the introduction", || {
        cluster.manage(2, "settings set max_topics 900 --yes").contains("broker-a, broker-b")
    });
    cluster
}

#[test]
fn separately_founded_group_is_remembered_while_it_is_down_until_it_is_given_up() {
    let mut cluster = separate_groups();
    [2, 1].into_iter().for_each(|node| cluster.stop(node));
    cluster.start(1, &["broker-a"], &[1], &[1]);
    cluster.wait_until_ready(1);
    let removal = format!("user remove client --addr {}", cluster.address(1, PortKind::Admin));
    cluster.folder.expect(&removal, 7, "broker-b is not running");
    assert!(cluster.manage(1, "group create billing").contains("broker-b is not running"));
    cluster.manage(1, "cluster retire-broker broker-b --force --yes");
    let admin = cluster.manage(1, "user set admin --new-secret");
    cluster.start(2, &["broker-b"], &[2], &[1]);
    expect_only_current_logins(cluster.address(2, PortKind::Client), &[admin]);
}

#[test]
fn revocation_by_mqadmin_reaches_only_the_broker_groups_that_it_could_not_name() {
    let mut cluster = separate_groups();
    let shop = cluster.manage(1, "user add shop --role view");
    let [a, b] = [1, 2].map(|node| cluster.address(node, PortKind::Client));
    let delete = |name| {
        let deletion =
            Command::request(request::AUTH_DELETE_USER, [("username", name)].into_iter().collect());
        assert_eq!(code_of_answer(a, FIRST_ADMIN, deletion), ACCEPTED);
    };
    delete("shop");
    let viewer = cluster.manage(1, "user add viewer");
    cluster.manage(1, "user set viewer --role view --broker broker-b --yes");
    cluster.stop(2);
    wait_until("the end of the registration", || {
        cluster.manage(1, "cluster overview").contains("No name server lists broker-b")
    });
    delete("client");
    let no_rules =
        Command::request(request::AUTH_DELETE_ACL, [("subject", "User:viewer")].into_iter().collect());
    assert_eq!(code_of_answer(a, FIRST_ADMIN, no_rules), ACCEPTED);
    cluster.start(2, &["broker-b"], &[2], &[1]);
    wait_until("the logins", || {
        assert_ne!(broker_code(b, FIRST_CLIENT), ACCEPTED);
        broker_code(b, &shop) == ACCEPTED
    });
    assert_eq!(broker_code(b, &viewer), REFUSED);
    assert_eq!(broker_code(b, FIRST_CLIENT), REFUSED);
}

#[test]
fn drained_group_is_not_missed_after_its_stop() {
    let mut cluster = separate_groups();
    let news = |cluster: &SecuredCluster| {
        fs::read_to_string(cluster.folder.path("n1/audit/changes.log")).unwrap().matches("Reconcile").count()
    };
    let before = news(&cluster);
    cluster.manage(1, "settings set permission read --broker broker-b --yes");
    wait_until("the news", || news(&cluster) > before);
    cluster.stop(2);
    wait_until("a quiet overview", || !cluster.manage(1, "cluster overview").contains("broker-b"));
    cluster.manage(1, "user remove client");
}

#[test]
fn installations_that_meet_keep_their_own_past() {
    let mut cluster = SecuredCluster::new();
    cluster.start(2, &["broker-c"], &[2], &[2]);
    cluster.start(1, &["broker-a", "broker-b"], &[1], &[1]);
    [1, 2].into_iter().for_each(|node| cluster.wait_until_ready(node));
    for (node, command) in [
        (2, "user add early"),
        (2, "topic create Orders"),
        (1, "topic create Orders"),
        (1, "topic delete Orders --yes"),
        (1, "user remove client"),
    ] {
        cluster.manage(node, command);
    }
    cluster.stop(2);
    cluster.start(2, &["broker-c"], &[2], &[1, 2]);
    cluster.wait_until_ready(2);
    wait_until("the meeting", || {
        cluster.manage(1, "settings set max_topics 900 --yes").contains("broker-b, broker-c")
    });
    assert!(cluster.manage(2, "topic show Orders").contains("broker-c"));
    assert_eq!(broker_code(cluster.address(2, PortKind::Client), FIRST_CLIENT), ACCEPTED);
}

#[test]
fn neither_a_restore_nor_a_late_creation_shortens_a_retention() {
    let mut cluster = separate_groups();
    for command in [
        "topic create Short",
        "topic create Long --retention 1h",
        "topic create Usual --retention 1h",
        "backup backups",
        "topic change Short --retention 1m --yes",
        "topic change Long --retention 2d --yes",
        "topic change Usual --attribute retention.ms= --yes",
        "settings set retention_hours 1 --yes",
    ] {
        cluster.manage(2, command);
    }
    cluster.stop(2);
    fs::remove_dir_all(cluster.folder.path("n2")).unwrap();
    cluster.folder.expect("restore backups --broker broker-b --dir n2 --id 2", 0, "");
    cluster.manage(1, "topic delete Long --broker broker-a --yes");
    cluster.manage(1, "topic create Long --retention 1m");
    // A creation counts as late after three seconds.
    std::thread::sleep(std::time::Duration::from_secs(3));
    cluster.start(2, &["broker-b"], &[2], &[1]);
    cluster.wait_until_ready(2);
    wait_until("the changes", || {
        cluster.manage(1, "settings set max_topics 800 --yes").contains("broker-a, broker-b")
    });
    let hours = ["Short", "Long", "Usual"].map(|topic| {
        let shown: serde_json::Value =
            serde_json::from_str(&cluster.manage(2, &format!("topic show {topic} --json"))).unwrap();
        shown["configs"][1]["retention_ms"].as_u64().unwrap() / 3_600_000
    });
    assert_eq!(hours, [72, 48, 72]);
}

#[test]
fn change_for_the_cluster_respects_the_users_that_only_one_broker_group_has() {
    let mut cluster = separate_groups();
    cluster.manage(1, "user remove client --broker broker-b");
    let local = cluster.manage(1, "user add local --role view --broker broker-b");
    let address = cluster.address(1, PortKind::Admin);
    cluster.folder.expect(&format!("user remove admin --addr {address}"), 7, "last enabled super user");
    cluster.stop(2);
    cluster.folder.expect(&format!("user set local --enabled false --addr {address}"), 7, "broker-b");
    cluster.start(2, &["broker-b"], &[2], &[1]);
    let broker_b = cluster.address(2, PortKind::Client);
    wait_until("the logins", || broker_code(broker_b, FIRST_ADMIN) == ACCEPTED);
    assert_eq!(broker_code(broker_b, &local), REFUSED);
}

#[test]
fn new_rule_for_the_cluster_lifts_no_denial_of_one_broker_group() {
    let mut cluster = separate_groups();
    cluster.manage(1, "user set client --deny Topic:Now=Pub --deny Topic:Later=Pub --broker broker-b --yes");
    cluster.manage(1, "user set client --deny Topic:Now=Sub --yes");
    wait_until("the exchange", || {
        cluster.manage(2, "settings set max_topics 800 --yes").contains("broker-a, broker-b")
    });
    cluster.stop(2);
    let address = cluster.address(1, PortKind::Admin);
    cluster.folder.expect(
        &format!("user set client --deny Topic:Later=Sub --yes --addr {address}"),
        7,
        "broker-b",
    );
    cluster.start(2, &["broker-b"], &[2], &[1]);
    cluster.wait_until_ready(2);
    wait_until("the changes", || {
        cluster.manage(1, "settings set max_topics 700 --yes").contains("broker-a, broker-b")
    });
    wait_until("all denials", || {
        let shown = cluster.manage(2, "user show client --broker broker-b --json");
        ["Now=Pub", "Now=Sub", "Later=Pub", "Later=Sub"]
            .iter()
            .all(|rule| shown.contains(&format!("deny Topic:{rule}")))
    });
}

#[test]
fn mqadmin_leaves_a_stopped_broker_group_a_super_user() {
    const NEXT_ADMIN: &str = "next:next-secret";
    let mut cluster = separate_groups();
    let [a, b] = [1, 2].map(|node| cluster.address(node, PortKind::Client));
    cluster.manage(1, "user remove client --yes");
    cluster.stop(2);
    wait_until("the end of the registration", || {
        cluster.manage(1, "cluster overview").contains("No name server lists broker-b")
    });
    let about = |code, name| Command::request(code, [("username", name)].into_iter().collect());
    let creation = about(request::AUTH_CREATE_USER, "next")
        .with_body(r#"{"password":"next-secret","userType":"Super"}"#);
    assert_eq!(code_of_answer(a, FIRST_ADMIN, creation), ACCEPTED);
    assert_eq!(code_of_answer(a, NEXT_ADMIN, about(request::AUTH_DELETE_USER, "admin")), ACCEPTED);
    cluster.start(2, &["broker-b"], &[2], &[1]);
    wait_until("the login", || broker_code(b, NEXT_ADMIN) == ACCEPTED);
    assert_eq!(broker_code(b, FIRST_ADMIN), REFUSED);
}

#[test]
fn repeated_import_leaves_a_user_disabled_on_one_broker_group() {
    let cluster = separate_groups();
    cluster.manage(1, "user set client --enabled false --broker broker-b --yes");
    cluster.manage(1, "config import plain_acl.yml");
    assert_eq!(
        [1, 2].map(|node| broker_code(cluster.address(node, PortKind::Client), FIRST_CLIENT)),
        [ACCEPTED, REFUSED]
    );
}

#[test]
fn resize_promises_no_order_beside_a_separately_founded_group() {
    let cluster = separate_groups();
    cluster.manage(1, "topic create Orders --queues 1");
    assert!(cluster.manage(1, "topic resize Orders --queues 2 --preview").contains("not in the layout"));
}
