//! TLS and access control on real processes. `permission_matrix` covers the permission of each request code.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Child;

use bytes::BytesMut;
use raftmq_client::{ClientConfig, Connection, TlsFiles, World};
use raftmq_cluster_tests::attack::read_some;
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{CallError, Command, frame, signature};

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};

/// A node of `raftmq dev --secure`.
pub(crate) struct SecureNode {
    folder: Folder,
    ports: PortBlock,
    guard: ProcessGroupGuard,
    processes: Vec<Child>,
}

impl SecureNode {
    pub(crate) fn start(more_flags: &str) -> Self {
        Self::start_beside(more_flags, |_, _| None)
    }

    /// Starts the node, and then a process that the node needs before it serves.
    fn start_beside(
        more_flags: &str,
        other: impl FnOnce(&Folder, &ProcessGroupGuard) -> Option<Child>,
    ) -> Self {
        let (mut folder, ports, guard) =
            (Folder::new(), PortBlock::reserve().unwrap(), ProcessGroupGuard::new().unwrap());
        let flags = address_flags(&ports);
        let process = folder.start(&format!("dev --secure --dir data {flags} {more_flags}"), &guard);
        let processes = other(&folder, &guard).into_iter().chain([process]).collect();
        wait_until("the settings for clients", || folder.read("output").contains("raftmq receive"));
        folder.log_in("data/security/admin.env");
        let node = Self { folder, ports, guard, processes };
        wait_until("the users", || {
            node.folder
                .run(&format!("user list --addr {}", node.address(PortKind::Admin)))
                .1
                .contains("client")
        });
        node
    }

    pub(crate) fn address(&self, kind: PortKind) -> String {
        self.ports.addr(kind).to_string()
    }

    /// Runs a command that uses the admin API, and returns its output.
    #[track_caller]
    pub(crate) fn manage(&self, command: &str) -> String {
        self.folder
            .expect(&format!("{command} --addr {}", self.address(PortKind::Admin)), 0, "")
            .trim()
            .to_owned()
    }

    /// Opens a connection with TLS, whose requests are signed with `token`.
    async fn connect(&self, kind: PortKind, token: &str) -> Connection {
        self.connect_to(&self.address(kind), token).await
    }

    async fn connect_to(&self, address: &str, token: &str) -> Connection {
        Connection::connect(&*self.world(token).network, address, TIMEOUT, 8).await.unwrap()
    }

    pub(crate) fn world(&self, token: &str) -> World {
        let ((name, secret), ca) = (token.split_once(':').unwrap(), self.folder.path("data/security/ca.pem"));
        let config = ClientConfig::new("").with_tls(&TlsFiles { ca, certificate: None, key: None }).unwrap();
        config.with_credentials(name, secret).world
    }

    /// Sends bytes without TLS, and returns what arrives until the connection ends.
    fn exchange(&self, kind: PortKind, bytes: &[u8]) -> String {
        let mut stream = TcpStream::connect(self.ports.addr(kind)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(bytes).unwrap();
        let mut answer = Vec::new();
        if let Err(error) = stream.read_to_end(&mut answer) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        String::from_utf8_lossy(&answer).into_owned()
    }

    /// Returns the status and the whole answer of an HTTP request.
    fn http(&self, request: &str, header: &str) -> (u16, String) {
        let body = if request.starts_with("POST") { r#"{"name": "traceOn", "value": "true"}"# } else { "" };
        let host = if header.starts_with("Host") { "" } else { "Host: 127.0.0.1\r\n" };
        let content = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let text =
            format!("{request} HTTP/1.1\r\n{host}{header}\r\nConnection: close\r\n{content}\r\n\r\n{body}");
        let answer = self.exchange(PortKind::Admin, text.as_bytes());
        (answer[9..12].parse().unwrap(), answer)
    }
}

/// Returns a request with fields such as `topic=a queueId=0`.
fn command(code: i32, fields: &str) -> Command {
    Command::request(code, fields.split(' ').map(|field| field.split_once('=').unwrap()).collect())
}

fn send(topic: &str) -> Command {
    command(request::SEND_MESSAGE_V2, &format!("a=g b={topic} c=TBW102 d=1 e=0 f=0 g=1 h=0"))
        .with_body("private")
}

fn half_message(topic: &str) -> Command {
    let mut half = send(topic);
    half.ext.set("f", "4").set("i", "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}g\u{2}UNIQ_KEY\u{1}AB\u{2}");
    half
}

fn pull(group: &str, topic: &str, offset: u64) -> Command {
    let fields = format!(
        "consumerGroup={group} topic={topic} queueId=0 queueOffset={offset} maxMsgNums=9 sysFlag=6 commitOffset=0 \
         suspendTimeoutMillis=30000 subscription=* subVersion=0"
    );
    command(request::PULL_MESSAGE, &fields)
}

async fn code(connection: &Connection, request: Command) -> i32 {
    connection.call(request, TIMEOUT).await.unwrap().code
}

/// Sends a message, and returns its physical offset.
async fn store(connection: &Connection, request: Command) -> u64 {
    let answer = connection.call(request, TIMEOUT).await.unwrap();
    OffsetMessageId::parse(&answer.ext.get("msgId").expect("the message is stored")).unwrap().physical_offset
}

fn files_below(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

#[test]
fn messages_of_other_topics_are_out_of_reach_and_revocation_ends_waiting_pulls() {
    let node = SecureNode::start("--segment-size 1MiB --log debug,openraft=error");
    let token = node.manage("user add shop --allow Topic:mine=Pub,Sub --allow Group:shop=Sub");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let (admin, shop) = (
            node.connect(PortKind::Client, node.folder.token()).await,
            node.connect(PortKind::Client, &token).await,
        );
        let (theirs, mine) = (store(&admin, send("theirs")).await, store(&shop, send("mine")).await);
        let half = store(&admin, half_message("theirs")).await;
        let view = |offset| command(request::VIEW_MESSAGE_BY_ID, &format!("topic=mine offset={offset}"));
        let send_back = |offset| {
            command(
                request::CONSUMER_SEND_MSG_BACK,
                &format!("group=shop originTopic=mine delayLevel=0 offset={offset}"),
            )
        };
        let commit = format!(
            "topic=mine producerGroup=g tranStateTableOffset=0 commitLogOffset={half} commitOrRollback=8"
        );
        let mut named_twice = send("theirs");
        named_twice.ext.set("topic", "mine");
        let create_group = command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, "groupName=shop")
            .with_body(r#"{"groupName":"x"}"#);
        for forbidden in [
            view(theirs),
            view(half),
            send_back(theirs),
            command(request::END_TRANSACTION, &commit),
            named_twice,
            send("%RETRY%other"),
            send("../mine"),
            pull("shop", "%RETRY%other", 0),
            pull("shop", "RMQ_SYS_TRANS_HALF_TOPIC", 0),
            command(request::GET_ALL_TOPIC_CONFIG, "topic=mine"),
            create_group,
        ] {
            assert_eq!(code(&shop, forbidden.clone()).await, response::NO_PERMISSION, "{forbidden:?}");
        }
        for allowed in [pull("shop", "mine", 0), view(mine), send_back(mine)] {
            assert_eq!(code(&shop, allowed.clone()).await, response::SUCCESS, "{allowed:?}");
        }

        let revoke = async {
            // Requests of one connection are read in order, so the pull is waiting once this one is answered.
            assert_eq!(code(&shop, view(mine)).await, response::SUCCESS);
            node.manage("user set shop --allow Topic:more=Pub");
            assert_eq!(code(&shop, view(mine)).await, response::SUCCESS, "a new right closes nothing");
            node.manage("user set shop --allow Topic:mine=Pub");
            store(&admin, send("mine")).await;
        };
        let (pulled, ()) = tokio::join!(biased; shop.call(pull("shop", "mine", 1), TIMEOUT), revoke);
        assert!(matches!(pulled, Err(CallError::Lost { .. })), "{pulled:?}");

        node.manage("user set shop --bytes-per-second 1");
        let shop = node.connect(PortKind::Client, &token).await;
        store(&shop, send("mine").with_body(vec![1; 1000])).await;
        let refused = shop.call(send("mine"), TIMEOUT).await.unwrap();
        assert!(
            refused.code == response::SERVICE_NOT_AVAILABLE
                && refused.remark.unwrap().starts_with("[RATE_LIMIT]")
        );

        let boss = node.connect(PortKind::Client, &node.manage("user add boss --role own")).await;
        let new_secret =
            command(request::AUTH_UPDATE_USER, "username=boss").with_body(r#"{"password":"next"}"#);
        assert_eq!(
            code(&boss, new_secret).await,
            response::SUCCESS,
            "the answer comes before the connection ends"
        );
        boss.closed().await;
    });
    wait_until("the audit log", || node.folder.read("data/audit/changes.log").contains("1 bytes a second"));
    assert!(node.folder.read("data/audit/denied.log").contains(r#""user":"shop""#));
    let answers = node.manage("user list") + &node.manage("admin audit") + &node.manage("admin logs");
    let secret = token.split_once(':').unwrap().1;
    assert!(!answers.contains(secret));
    for file in files_below(&node.folder.path("")) {
        let mut start = Vec::new();
        fs::File::open(&file).unwrap().take(1 << 20).read_to_end(&mut start).unwrap();
        assert!(!String::from_utf8_lossy(&start).contains(secret), "{}", file.display());
    }
}

#[test]
fn transaction_is_checked_only_with_producers_that_may_send_to_its_topic() {
    let node = SecureNode::start(
        "--transaction-timeout-ms 0 --transaction-check-interval-ms 50 --transaction-check-max 9999",
    );
    let stranger = node.manage("user add stranger --allow Topic:other=Pub");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let join = async |token: &str| {
            let ((requests, checks), address) =
                (tokio::sync::mpsc::channel(99), node.address(PortKind::Client));
            let connection =
                Connection::connect_with(&*node.world(token).network, &address, TIMEOUT, 8, Some(requests))
                    .await
                    .unwrap();
            let body = format!(r#"{{"clientID":"{}","producerDataSet":[{{"groupName":"g"}}]}}"#, &token[..5]);
            assert_eq!(
                code(&connection, command(request::HEART_BEAT, "a=b").with_body(body)).await,
                response::SUCCESS
            );
            (connection, checks)
        };
        let ((_stranger, to_stranger), (owner, mut to_owner)) =
            (join(&stranger).await, join(node.folder.token()).await);
        store(&owner, half_message("theirs")).await;
        for _ in 0..3 {
            tokio::time::timeout(TIMEOUT, to_owner.recv()).await.unwrap().unwrap();
        }
        assert!(to_stranger.is_empty());
    });
}

#[test]
fn captured_signature_serves_no_other_request_and_none_after_a_new_secret() {
    let node = SecureNode::start("--tls permissive");
    let token = node.manage("user add shop --allow Topic:mine=Pub");
    let mut captured = send("mine");
    signature::sign(&mut captured, "shop", token.split_once(':').unwrap().1.as_bytes());
    let fields: Vec<_> = captured.ext.iter().map(|(name, value)| format!(r#""{name}":"{value}""#)).collect();
    let replay = |code: i32, fields: &[String], body: &str| {
        let header = format!(r#"{{"code":{code},"extFields":{{{}}}}}"#, fields.join(","));
        let lengths = [4 + header.len() + body.len(), header.len()].map(|len| (len as u32).to_be_bytes());
        let mut stream = TcpStream::connect(node.ports.addr(PortKind::Client)).unwrap();
        stream.write_all(&[lengths.as_flattened(), header.as_bytes(), body.as_bytes()].concat()).unwrap();
        let mut input = BytesMut::new();
        loop {
            let mut chunk = [0; 4096];
            let read = read_some(&mut stream, &mut chunk).unwrap();
            assert_ne!(read, 0);
            input.extend_from_slice(&chunk[..read]);
            if let Some(frame) = frame::decode(&mut input, usize::MAX).unwrap() {
                return Command::decode(frame).unwrap().code;
            }
        }
    };
    let replaced =
        |old: &str, new: &str| fields.iter().map(|field| field.replace(old, new)).collect::<Vec<_>>();
    let reversed: Vec<_> = fields.iter().rev().cloned().collect();
    assert_eq!(replay(310, &reversed, "private"), response::SUCCESS, "the order of fields has no meaning");
    for (code, fields, body) in [
        (310, fields.clone(), "altered"),
        (310, replaced("mine", "theirs"), "private"),
        (310, replaced("shop", "admin"), "private"),
        (310, [&fields[..], &[r#""b":"theirs""#.to_owned()]].concat(), "private"),
        (310, [&[r#""b":"""#.to_owned()], &fields[..]].concat(), "private"),
        // These two have the same signed text as the captured request.
        (
            310,
            replaced(r#""a":"g""#, r#""a":"gm""#)
                .iter()
                .map(|field| field.replace(r#""mine""#, r#""ine""#))
                .collect(),
            "private",
        ),
        (request::DELETE_TOPIC_IN_BROKER, fields.clone(), "private"),
    ] {
        assert_eq!(replay(code, &fields, body), response::NO_PERMISSION, "{code} {fields:?} {body}");
    }
    node.manage("user set shop --new-secret");
    assert_eq!(replay(310, &fields, "private"), response::NO_PERMISSION);
}

#[test]
fn unfinished_requests_of_strangers_leave_memory_for_users() {
    let node = SecureNode::start("--tls permissive");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for (kind, small) in [
            (PortKind::Client, request::GET_BROKER_CONFIG),
            (PortKind::NameServer, request::GET_BROKER_CLUSTER_INFO),
        ] {
            let user = node.connect(kind, node.folder.token()).await;
            assert_eq!(code(&user, command(small, "a=b")).await, response::SUCCESS);
            let mut unfinished = vec![0; 1 << 20];
            unfinished[..4].copy_from_slice(&(1_u32 << 20).to_be_bytes());
            let begin = |_| {
                let mut stranger = TcpStream::connect(node.ports.addr(kind)).unwrap();
                stranger.write_all(&unfinished).ok().map(|()| stranger)
            };
            let _strangers: Vec<_> = (0..140).filter_map(begin).collect();
            assert_eq!(
                code(&user, command(small, "a=b").with_body(vec![0; 4 << 20])).await,
                response::SUCCESS,
                "{kind:?}"
            );
        }
    });
}

#[test]
fn http_needs_a_role_and_limits_failed_logins() {
    let node = SecureNode::start("--tls permissive");
    let bearer = |token: &str| format!("Authorization: Bearer {token}");
    let [none, view, operate] = ["none", "view", "operate"]
        .map(|role| bearer(&node.manage(&format!("user add {role} --role {role}"))));
    let callers = ["X-Nobody: 1", &none, &view, &operate, &bearer(node.folder.token())];
    for (request, statuses) in [
        ("GET /health", [200; 5]),
        ("GET /metrics", [401, 403, 200, 200, 200]),
        ("GET /brokers/broker-a/cluster", [401, 403, 200, 200, 200]),
        ("GET /no/such/path", [401, 403, 404, 404, 404]),
        ("GET /logs", [401, 403, 403, 200, 200]),
        ("POST /settings", [401, 403, 403, 200, 200]),
        ("POST /members/2", [401, 403, 403, 403, 400]),
        ("GET /brokers/broker-a/users", [401, 403, 403, 403, 200]),
        ("DELETE /users/nobody", [401, 403, 403, 403, 404]),
        ("GET /audit", [401, 403, 403, 403, 200]),
        ("GET /commitlog/0", [401, 403, 403, 403, 200]),
        ("GET /brokers/broker-a/snapshots/0", [401, 403, 403, 403, 404]),
    ] {
        assert_eq!(callers.map(|caller| node.http(request, caller).0), statuses, "{request}");
    }
    assert!(node.manage("backup copy").contains("is complete"));
    let (_, answer) = node.http("POST /login", &view);
    let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
    assert!(cookie.contains("HttpOnly; SameSite=Strict"), "{cookie}");
    let cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
    assert_eq!([node.http("GET /cluster", &cookie).0, node.http("POST /login", &cookie).0], [200, 400]);
    assert_eq!(node.http("POST /settings", &format!("{operate}\r\nOrigin: https://other.example")).0, 403);
    node.manage("user remove view");
    assert_eq!(node.http("GET /cluster", &cookie).0, 401);
    let guesses: Vec<_> = (0..11).map(|_| node.http("GET /cluster", &bearer("admin:guess")).0).collect();
    assert_eq!((guesses[9], guesses[10], node.http("GET /cluster", &operate).0), (401, 429, 429));
}

#[test]
fn loopback_needs_no_login_if_a_setting_says_so() {
    let node = SecureNode::start("--tls permissive --admin-trust-loopback");
    assert_eq!(
        ["X-Nobody: 1", "Host: rebound.example:8081"].map(|header| node.http("GET /users", header).0),
        [200, 401]
    );
}

#[test]
fn doctor_without_settings_examines_a_node_with_the_login_of_the_environment() {
    let node = SecureNode::start("");
    let (_, output) = node.folder.run(&format!("doctor --admin {}", node.address(PortKind::Admin)));
    assert!(output.contains("broker-a") && !output.contains("does not run"), "{output}");
    let (_, output) = Folder::new().run(&format!("doctor --admin {}", node.address(PortKind::Admin)));
    assert!(output.contains("cannot be examined") && !output.contains("does not run"), "{output}");
}

#[test]
fn node_with_another_key_is_not_ready() {
    let mut node = SecureNode::start("");
    node.processes.drain(..).for_each(stop);
    fs::write(node.folder.path("data/security/acl.key"), "the key of another cluster").unwrap();
    let flags = address_flags(&node.ports);
    let raft = node.address(PortKind::Raft);
    let command = format!("broker --config data/security/raftmq.toml --id 1 --dir data --peers 1={raft}");
    let broker = node.folder.start(&format!("{command} {flags}"), &node.guard);
    let ready = format!("admin --addr {} ready", node.address(PortKind::Admin));
    // Only callers that can log in are told the reason.
    node.folder.set_variable("RAFTMQ_CLIENT_ACL_KEY_FILE", "data/security/acl.key");
    wait_until("the reason", || node.folder.run(&ready).1.contains("decrypts no user's secret"));
    node.folder.expect(&ready, 1, "acl_key_file");
    let admin = node.address(PortKind::Admin);
    let (_, overview) = node.folder.run(&format!("cluster overview --addr {admin}"));
    assert!(overview.contains("Node 1 is not ready: its acl_key_file"), "{overview}");
    let metrics = node.folder.expect(&format!("admin --addr {admin} metrics"), 0, "raftmq_member_ready{");
    assert!(metrics.lines().any(|line| line.starts_with("raftmq_member_ready{") && line.ends_with(" 0")));
    stop(broker);
}

#[test]
fn enforcing_node_refuses_plain_text_and_serves_through_stalled_handshakes_and_a_renewal() {
    let node = SecureNode::start("--log info,openraft=error");
    for kind in PortKind::ALL {
        assert_eq!(node.exchange(kind, b"GET /health HTTP/1.1\r\n\r\n"), "", "{kind:?}");
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let open = runtime.block_on(node.connect(PortKind::Client, node.folder.token()));
    let stall = |_| {
        let mut stream = TcpStream::connect(node.ports.addr(PortKind::Client)).unwrap();
        stream.write_all(&[0x16, 3, 1, 2, 0, 1]).map(|()| stream).unwrap()
    };
    let _stalled: Vec<_> = (0..200).map(stall).collect();
    runtime.block_on(async {
        let stranger = node.connect(PortKind::Raft, "a:b").await;
        assert!(stranger.call(send("x"), TIMEOUT).await.is_err());
    });
    wait_until("the refusal of a member without a certificate", || {
        node.folder.read("output").contains("presented no certificate")
    });
    let send_command = format!("send --namesrv {} Orders coffee", node.address(PortKind::NameServer));
    node.folder.expect(&send_command, 0, "offset 0");
    node.folder.expect("cert --dir data/security --days 3 elsewhere.example", 0, "wrote");
    let refusal = "is not for 127.0.0.1, but for elsewhere.example";
    wait_until("the new certificate", || node.folder.run(&send_command).1.contains(refusal));
    assert!(!node.folder.run(&send_command).1.contains("raftmq dev"), "the name server runs");
    let warnings = ["other members cannot connect", "certificate expires"];
    wait_until("its warnings", || warnings.iter().all(|text| node.folder.read("output").contains(text)));
    let raft = node.address(PortKind::Raft);
    let flags = format!(
        "--config data/security/raftmq.toml --id 1 --dir data --raft {raft} --peers 1={raft} --admin {} \
         --listen {} --namesrv {}",
        node.address(PortKind::Admin),
        node.address(PortKind::Client),
        node.address(PortKind::NameServer),
    );
    for command in ["config check", "config check --json", "doctor"] {
        let (_, output) = node.folder.run(&format!("{command} {flags}"));
        assert!(warnings.iter().all(|text| output.contains(text)), "{command}: {output}");
    }
    runtime.block_on(store(&open, send("Orders")));
    node.folder.expect("cert --dir data/security --days 3 127.0.0.1", 0, "wrote");
    wait_until("the next certificate", || node.folder.run(&send_command).0 == 0);
    let (_, overview) =
        node.folder.run(&format!("cluster overview --addr {}", node.address(PortKind::Admin)));
    assert!(overview.contains("The certificate of node 1 expires within 72 hours."), "{overview}");
}

#[test]
fn name_server_without_a_group_checks_requests_with_the_users_of_a_registered_one() {
    let own_ports = PortBlock::reserve().unwrap();
    let address = own_ports.addr(PortKind::NameServer).to_string();
    let node = SecureNode::start_beside(&format!("--namesrv {address}"), |folder, guard| {
        wait_until("the files", || folder.path("data/security/raftmq.toml").exists());
        let files = "--tls-ca-file data/security/ca.pem --tls-cert-file data/security/node.pem --tls-key-file data/security/node.key";
        let flags = format!(
            "--listen {address} --dir names --tls enforcing {files} --acl --acl-key-file data/security/acl.key"
        );
        Some(
            folder.command(&format!("namesrv {flags}")).process_group(guard.process_group()).spawn().unwrap(),
        )
    });
    let token = node.manage("user add shop --allow Topic:Orders=Pub");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let answer = |token: &str, request| {
        runtime.block_on(async {
            node.connect_to(&address, token).await.call(request, TIMEOUT).await.unwrap().code
        })
    };
    let route = || answer(&token, command(request::GET_ROUTEINFO_BY_TOPIC, "topic=TBW102"));
    wait_until("the new user", || route() == response::SUCCESS);
    let register =
        command(request::REGISTER_BROKER, "brokerName=a brokerAddr=127.0.0.1:1 clusterName=c brokerId=0");
    assert_eq!(
        [&token, "@node:guess"].map(|token| answer(token, register.clone())),
        [response::NO_PERMISSION; 2]
    );
    node.manage("user remove shop");
    wait_until("the revocation", || route() == response::NO_PERMISSION);
}

#[test]
fn imported_file_is_reported_by_line_and_stored_only_without_errors() {
    let node = SecureNode::start("");
    let account =
        |at| format!("- accessKey: app{at}\r\n  secretKey: 0000{at}\r\n  topicPerms:\r\n  - t{at}=PUB\r\n");
    let file = format!("\u{feff}accounts:\r\n{}", (0..300).map(account).collect::<String>());
    fs::write(node.folder.path("bad.yml"), file.replace("t299=PUB", "t299=pub")).unwrap();
    fs::write(node.folder.path("good.yml"), file).unwrap();
    node.folder.expect(
        &format!("config import bad.yml --addr {}", node.address(PortKind::Admin)),
        1,
        "bad.yml:1201: error",
    );
    assert!(node.manage("user list").starts_with("broker-a has 2 users"));
    assert!(node.manage("config import good.yml").contains("good.yml:5:   topic t0: PUB"));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let app = node.connect(PortKind::Client, "app299:0000299").await;
        assert_eq!(
            [code(&app, send("t299")).await, code(&app, send("t0")).await],
            [response::SUCCESS, response::NO_PERMISSION]
        );
    });
}

#[test]
fn waiting_message_needs_the_right_to_the_topic_that_will_get_it() {
    let node = SecureNode::start("--segment-size 1MiB --tls permissive");
    let viewer = node.manage("user add viewer --role view --allow Topic:open=Sub");
    let login = format!("Authorization: Bearer {viewer}");
    for topic in ["open", "closed"] {
        node.manage(&format!("topic create {topic}"));
        let name_server = node.address(PortKind::NameServer);
        node.folder.expect(
            &format!("send {topic} for-{topic} --key k --delay 1h --namesrv {name_server}"),
            0,
            "",
        );
    }
    wait_until("the messages", || node.manage("delay list --key k").matches("for-").count() == 2);
    for path in ["delayed-messages", "delayed-messages?key=k", "messages?key=k", "messages?key=k&topic=open"]
    {
        let (_, answer) = node.http(&format!("GET /api/v1/{path}"), &login);
        assert!(answer.contains("for-open") && !answer.contains("for-closed"), "{path}: {answer}");
        assert_eq!(answer.contains("closed"), path == "delayed-messages", "{path}: {answer}");
    }
    let cancel_by_key = format!("delay cancel open --id k --addr {}", node.address(PortKind::Admin));
    assert!(!node.folder.expect(&cancel_by_key, 2, "Add --yes").contains("for-open"));
    node.folder.expect(&format!("{cancel_by_key} --yes"), 3, "A key is not an id");
    let status_at = |offset| {
        node.http(&format!("GET /api/v1/topics/rmq_sys_wheel_timer/messages/broker-a/0/{offset}"), &login).0
    };
    assert_eq!([0, 1].map(status_at), [200, 403]);
}

#[test]
fn pages_by_key_depend_only_on_the_messages_that_the_caller_may_read() {
    let node = SecureNode::start("--segment-size 1MiB --tls permissive");
    let viewer = node.manage("user add viewer --role view --allow Topic:open=Sub");
    let login = format!("Authorization: Bearer {viewer}");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let owner = node.connect(PortKind::Client, node.folder.token()).await;
        for (number, topic) in ["closed", "open", "closed", "open", "closed"].into_iter().enumerate() {
            for kind in ["DELAY\u{1}18", "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}g"] {
                let mut message = send(topic);
                let keys = format!("UNIQ_KEY\u{1}{number}{}\u{2}KEYS\u{1}shared {topic}", kind.len());
                message.ext.set("i", &format!("{kind}\u{2}{keys}\u{2}"));
                store(&owner, message).await;
            }
        }
    });
    for (list, path) in [("delay", "delayed-messages"), ("transaction", "transactions")] {
        let all = format!("{list} list --key shared --json");
        wait_until("the messages", || node.manage(&all).matches("stored_ms").count() == 5);
        let page = |query: &str| {
            let (_, answer) = node.http(&format!("GET /api/v1/{path}?{query}"), &login);
            serde_json::from_str::<serde_json::Value>(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
        };
        assert_eq!(page("limit=1&key=closed"), page("limit=1&key=unknown"));
        for (limit, has_more) in [(1, true), (2, false)] {
            let shared = page(&format!("limit={limit}&key=shared"));
            assert_eq!(shared, page(&format!("limit={limit}&key=open")));
            assert_eq!(shared["items"].as_array().unwrap().len(), limit);
            assert_eq!(shared["after"].is_string(), has_more);
        }
    }
}

#[test]
fn api_and_pages_need_a_login_and_the_rights_to_topics() {
    let node = SecureNode::start("--segment-size 1MiB --tls permissive");
    let viewer = node.manage("user add viewer --role view --allow Topic:open=Sub");
    for topic in ["open", "closed"] {
        node.manage(&format!("topic create {topic}"));
        node.folder.expect(
            &format!("send {topic} private --key k --namesrv {}", node.address(PortKind::NameServer)),
            0,
            "",
        );
    }
    let login = format!("Authorization: Bearer {viewer}");
    wait_until("the messages", || node.manage("message search --key k").matches("private").count() == 2);
    for (request, anonymous, as_viewer) in [
        ("GET /api/v1/openapi.json", 401, 200),
        ("GET /api/v1/nothing", 401, 404),
        ("GET /api/v1/topics/open/messages", 401, 200),
        ("GET /api/v1/topics/closed/messages", 401, 403),
        ("GET /api/v1/topics/closed/messages/broker-a/0/0", 401, 403),
        ("GET /api/v1/topics/SCHEDULE_TOPIC_XXXX/messages", 401, 403),
        ("GET /api/v1/groups/g/dead-letters", 401, 403),
        ("DELETE /api/v1/topics/open", 401, 403),
        ("GET /api/v1/users", 401, 403),
        ("GET /ui", 401, 200),
        ("GET /ui/topics/closed/messages?format=csv", 401, 403),
        ("GET /ui/audit", 401, 403),
    ] {
        let (status, answer) = node.http(request, "Accept: */*");
        assert_eq!((status, node.http(request, &login).0), (anonymous, as_viewer), "{request}");
        assert!(!answer.contains("DefaultCluster"), "{answer}");
    }
    assert_eq!(node.http("GET /api/v1/messages?key=k", &login).1.matches("private").count(), 1);
    assert!(!node.http("GET /ui/topics/open", &login).1.contains("Delete the topic"));

    let log_in = |secret: &str| {
        let form = format!("name=viewer&secret={secret}&back=/ui/topics");
        let head = format!(
            "POST /ui/login HTTP/1.1
Host: 127.0.0.1
Content-Length: {}",
            form.len()
        );
        node.exchange(
            PortKind::Admin,
            format!(
                "{head}

{form}"
            )
            .as_bytes(),
        )
    };
    assert!(log_in("wrong").contains("The user or the secret is wrong"));
    let answer = log_in(viewer.split_once(':').unwrap().1);
    let cookie = answer.split("set-cookie: ").nth(1).unwrap().split(';').next().unwrap();
    assert_eq!(node.http("GET /ui/topics", &format!("Cookie: {cookie}")).0, 200);
    node.manage("user set viewer --bytes-per-second 1");
    assert_eq!([(); 2].map(|()| node.http("GET /api/v1/topics/open/messages", &login).0), [200, 429]);
    let audit = node.manage("user audit --search topic");
    assert!(
        audit.contains("CreateTopic: Create the topic closed")
            && audit.contains("lacks the permission Delete on Topic:open"),
        "{audit}"
    );
}

#[test]
fn denials_add_up_and_a_change_that_lifts_one_says_so() {
    let node = SecureNode::start("--segment-size 1MiB --tls permissive");
    let token = node.manage("user add ann --allow *=All --deny Topic:B=Pub --deny Cluster:*=Update");
    assert_eq!(node.manage("user set ann --deny Topic:B=Sub --role view"), "the user ann is stored");
    assert_eq!(node.http("GET /logs", &format!("Authorization: Bearer {token}")).0, 403);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let entries = r#"{"policies": [{"entries": [
            {"resource": "Topic:B", "actions": ["Delete"], "decision": "Deny"},
            {"resource": "Topic:C", "actions": ["Pub"], "decision": "Allow", "sourceIps": ["10.0.0.1"]}
        ]}]}"#;
        let create = command(request::AUTH_CREATE_ACL, "subject=User:ann").with_body(entries);
        let admin = node.connect(PortKind::Client, node.folder.token()).await;
        assert_eq!(code(&admin, create).await, response::SUCCESS);
        let ann = node.connect(PortKind::Client, &token).await;
        for denied in [send("B"), pull("G", "B", 0)] {
            assert_eq!(code(&ann, denied).await, response::NO_PERMISSION);
        }
    });
    fs::write(node.folder.path("acl.yml"), "accounts:\n- accessKey: ann\n  secretKey: 12345678\n").unwrap();
    for (change, lifted) in [
        ("user set ann --allow Topic:B=Pub", "no longer denied Topic:B=Pub."),
        ("user set ann --allow Topic:C=Pub", "no longer limited to 10.0.0.1 for Topic:C=Pub."),
        ("user set ann --revoke Topic:B", "no longer denied Topic:B=Sub."),
        ("config import acl.yml", "no longer denied Cluster:*=Update."),
    ] {
        let output = node.manage(change);
        assert!(output.contains(lifted), "{change}: {output}");
    }
}

/// Returns the files below `path` that contain `text`, and that others than the owner can reach.
fn open_files_with(text: &str, path: &std::path::Path) -> Vec<std::path::PathBuf> {
    if path.metadata().unwrap().permissions().mode() & 0o077 == 0 {
        return Vec::new();
    }
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| open_files_with(text, &entry.unwrap().path())).collect();
    }
    let mut start = path.as_os_str().as_encoded_bytes().to_vec();
    fs::File::open(path).unwrap().take(1 << 20).read_to_end(&mut start).unwrap();
    String::from_utf8_lossy(&start).contains(text).then(|| path.to_owned()).into_iter().collect()
}

#[test]
fn new_and_existing_data_is_closed_to_other_users_of_the_host() {
    let mut folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let flags = address_flags(&ports);
    let open_all = |dir| {
        assert!(
            std::process::Command::new("chmod").args(["-R", "a+rX"]).arg(dir).status().unwrap().success()
        );
    };
    for round in ["new", "existing"] {
        let node =
            folder.start(&format!("dev --secure --dir data --segment-size 1MiB --drain 0 {flags}"), &guard);
        wait_until("the node", || folder.read("output").contains("raftmq receive"));
        folder.log_in("data/security/admin.env");
        let send = format!("send Payroll Payroll --namesrv {}", ports.addr(PortKind::NameServer));
        wait_until("a stored message", || folder.run(&send).0 == 0);
        fs::create_dir_all(folder.path("copy")).unwrap();
        folder.expect(&format!("backup copy --addr {}", ports.addr(PortKind::Admin)), 0, "is complete");
        stop(node);
        folder.expect(&format!("restore copy --dir {round}"), 0, "is restored");
        for dir in ["data", "copy", round].map(|name| folder.path(name)) {
            let open = open_files_with("Payroll", &dir);
            assert!(open.is_empty(), "{round}: {open:?}");
            open_all(dir.clone());
            assert!(!open_files_with("Payroll", &dir).is_empty());
        }
    }
}

#[test]
fn commands_escape_the_text_of_clients() {
    let node = SecureNode::start("--segment-size 1MiB --log debug,openraft=error");
    let text = "mark\u{202e}\u{9b}";
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(node.connect(PortKind::Client, node.folder.token()));
    node.manage("group create G");
    let heartbeat = format!(
        r#"{{"clientID": "{text}", "producerDataSet": [{{"groupName": "g"}}],
            "consumerDataSet": [{{"groupName": "G"}}]}}"#
    );
    runtime.block_on(async {
        let heartbeat = command(request::HEART_BEAT, "a=b").with_body(heartbeat);
        assert_eq!(code(&client, heartbeat).await, response::SUCCESS);
        store(&client, send("T").with_body(text)).await;
        store(&client, half_message("T")).await;
    });
    for command in [
        "admin group G",
        "admin transactions",
        "group show G",
        "group show G --json",
        "client list",
        "client list --csv",
        "message list T",
        "log messages",
        &format!("backup {text}"),
    ] {
        wait_until(command, || {
            let output = node.manage(command);
            assert!(!output.contains(['\u{202e}', '\u{9b}']), "{command}: {output:?}");
            output.contains(r"mark\u")
        });
    }
    assert!(!node.folder.read("output").contains('\u{202e}'));
    let group: serde_json::Value = serde_json::from_str(&node.manage("admin group G")).unwrap();
    assert!(group.to_string().contains(text), "the JSON keeps its value");
}

#[test]
fn permission_for_a_retry_topic_neither_locks_its_group_out_nor_lifts_its_denial() {
    let node = SecureNode::start("--segment-size 1MiB --tls permissive");
    node.manage("user add ann --allow Group:own=Sub --deny Group:other=Sub --deny Group:pay*=Sub");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let admin = node.connect(PortKind::Client, node.folder.token()).await;
        for (group, action, sources, is_stored) in [
            ("own", "Pub", "", false),
            ("other", "Sub", "", false),
            ("payroll", "Sub", "", false),
            ("payroll*", "Sub", "", false),
            ("own", "Sub", "", true),
            ("new", "Sub", r#""127.0.0.2""#, true),
            ("new", "Sub", "", false),
        ] {
            let entry = format!(
                r#"{{"resource": "Topic:%RETRY%{group}", "actions": ["{action}"], "sourceIps": [{sources}], "decision": "Allow"}}"#
            );
            let create = command(request::AUTH_CREATE_ACL, "subject=User:ann")
                .with_body(format!(r#"{{"policies": [{{"entries": [{entry}]}}]}}"#));
            assert_eq!(code(&admin, create).await == response::SUCCESS, is_stored, "{entry}");
        }
    });
    let change =
        format!("user set ann --allow Topic:%RETRY%own=Pub --addr {}", node.address(PortKind::Admin));
    node.folder.expect(&change, 2, "name Group:own instead");
    let rules = "--deny Group:pay*=Sub --allow Topic:%RETRY%payroll=Sub";
    let creation = format!("user add bob {rules} --addr {}", node.address(PortKind::Admin));
    node.folder.expect(&creation, 2, "name Group:payroll instead");
    node.manage(&format!("user add bob {rules} --allow Group:payroll=Sub"));
}
