//! Lists of waiting messages on a node whose log is damaged.

use std::io::Write;
use std::net::TcpStream;

use raftmq_cluster_tests::attack::{encode_request, receive_reply};
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::codes::request;
use serde_json::Value;

use super::shop::{Shop, api};
use crate::folder::{Folder, address_flags, stop, wait_until};

const DAMAGED_BODY: &[u8] = b"this message gets damaged";

#[test]
fn list_fails_instead_of_hiding_a_damaged_message_and_the_ones_behind_it() {
    for (sys_flag, properties, list) in [
        (0, "TIMER_DELAY_SEC=3600;", "delayed-messages"),
        (0, "DELAY=18;", "delayed-messages"),
        (4, "TRAN_MSG=true;PGROUP=shop;", "transactions"),
    ] {
        let folder = Folder::new();
        let ports = PortBlock::reserve().unwrap();
        let guard = ProcessGroupGuard::new().unwrap();
        let admin = ports.addr(PortKind::Admin);
        let start = || {
            let flags = "--dir data --segment-size 1MiB --transaction-timeout-ms 3600000";
            let node = folder.start(&format!("dev {flags} {}", address_flags(&ports)), &guard);
            wait_until("the node", || folder.run(&format!("admin --addr {admin} ready")).0 == 0);
            node
        };
        let node = start();
        folder.expect(&format!("topic create Orders --addr {admin}"), 0, "");
        let mut client = TcpStream::connect(ports.addr(PortKind::Client)).unwrap();
        let mut send = |sys_flag, properties: &str, body: &[u8]| {
            let fields = Shop::send_fields("Orders", sys_flag, properties);
            client.write_all(&encode_request(request::SEND_MESSAGE_V2, &fields, body)).unwrap();
            assert_eq!(receive_reply(&mut client, &mut Default::default()).unwrap().code, 0);
        };
        send(0, "UNIQ_KEY=id1;", b"the original");
        for (id, body) in [b"first", DAMAGED_BODY, b"last"].into_iter().enumerate() {
            send(sys_flag, &format!("UNIQ_KEY=id{id};KEYS=shared;{properties}"), body);
        }
        // A starting node checks only the end of its log.
        (0..20).for_each(|_| send(0, "", &[b'x'; 150_000]));
        drop(client);
        stop(node);

        let segment = folder.path("data/commitlog/00000000000000000000");
        let bytes = std::fs::read(&segment).unwrap();
        let position = bytes.windows(DAMAGED_BODY.len()).position(|part| part == DAMAGED_BODY).unwrap();
        FlippedByte::flip_in_file(&segment, position as u64).unwrap();
        let node = start();
        for path in [format!("{list}?limit=10"), format!("{list}?key=shared"), "messages?id=id1".to_owned()] {
            let answer = api(admin, &format!("GET /{path}"), &Value::Null);
            assert!(answer.status >= 500 && answer.body.contains("corrupt"), "{path}: {}", answer.body);
        }
        // A message in a delay level could be a retry of the original, for a consumer group that has no offset.
        let original = api(admin, "GET /topics/Orders/messages/broker-a/0/0", &Value::Null).body;
        assert_eq!(original.contains(r#""kind":"unknown""#), properties.starts_with("DELAY"), "{original}");
        stop(node);
    }
}
