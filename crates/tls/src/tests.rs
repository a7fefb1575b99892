//! Connections between real sockets, with certificates in temporary files.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use raftmq_world::{Clock, Network, OsNetwork, Stream, World};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const DAY_MS: i64 = 24 * 3600 * 1000;
const NOW_MS: i64 = 20_000 * DAY_MS;

#[derive(Debug)]
struct SetClock(AtomicI64);

impl Clock for SetClock {
    fn now_ms(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

/// An authority with a directory for its files, and a clock that tests can set.
struct Site {
    dir: TempDir,
    authority: Authority,
    clock: Arc<SetClock>,
    world: World,
}

impl Site {
    fn new() -> Self {
        let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(SetClock(NOW_MS.into())));
        let (_, own) = Authority::create(KeyType::EcdsaP256, NOW_MS).unwrap();
        std::fs::write(dir.path().join("ca.pem"), own.certificate).unwrap();
        let world = World { clock: clock.clone(), ..World::system() };
        Self { dir, authority: Authority::from_key(&own.key).unwrap(), clock, world }
    }

    fn issue(&self, name: &str, hosts: &[&str], days: u32) -> TlsFiles {
        let hosts: Vec<_> = hosts.iter().map(|host| host.to_string()).collect();
        let pair =
            self.authority.issue(CertificateRequest { name, hosts: &hosts, now_ms: NOW_MS, days }).unwrap();
        let [certificate, key] =
            ["pem", "key"].map(|ending| self.dir.path().join(format!("{name}.{ending}")));
        std::fs::write(&certificate, pair.certificate).unwrap();
        std::fs::write(&key, pair.key).unwrap();
        TlsFiles { certificate: Some(certificate), key: Some(key), ..self.trust_only() }
    }

    fn trust_only(&self) -> TlsFiles {
        TlsFiles { ca: self.dir.path().join("ca.pem"), certificate: None, key: None }
    }

    fn node(&self, hosts: &[&str], client_auth: ClientAuth) -> Arc<Certificates> {
        Certificates::of_node(self.issue("node", hosts, 30), client_auth, &self.world).unwrap()
    }

    fn client(&self, files: TlsFiles) -> SecureNetwork {
        network(Certificates::of_client(files, &self.world).unwrap(), TlsMode::Enforcing, PeerKind::Clients)
    }
}

fn network(certificates: Arc<Certificates>, mode: TlsMode, peers: PeerKind) -> SecureNetwork {
    SecureNetwork::new(Arc::new(OsNetwork)).with_tls(certificates, mode, peers)
}

/// Connects and sends a byte. Returns the results of the client and of the server, which has read the byte.
async fn connect(client: &dyn Network, server: &dyn Network) -> (io::Result<Stream>, io::Result<Stream>) {
    let listener = server.listen(([127, 0, 0, 1], 0).into()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let connecting = async {
        let mut stream = client.connect(&address).await?;
        stream.write_all(b"x").await.map(|()| stream)
    };
    let accepting = async {
        let (stream, peer) = listener.accept().await?;
        // Servers look at the first bytes, which must not hide that the stream is encrypted.
        let (mut stream, _) = server.secure_accepted(stream, peer).await?.starts_with(b"PRI ").await?;
        assert_eq!(stream.read_u8().await?, b'x');
        Ok(stream)
    };
    tokio::join!(connecting, accepting)
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, impl std::fmt::Display>, words: &str) {
    let error = result.expect_err("a failure").to_string();
    assert!(error.contains(words), "{error}");
}

#[tokio::test]
async fn bytes_written_before_closing_arrive_although_socket_was_full() {
    let site = Site::new();
    let server = network(site.node(&["127.0.0.1"], ClientAuth::None), TlsMode::Enforcing, PeerKind::Clients);
    let (client, server) = connect(&site.client(site.trust_only()), &server).await;
    let (mut client, (_, writer)) = (client.unwrap(), server.unwrap().into_split());
    let (chunk, mut sent): (Vec<u8>, _) = ((0..300_000_u32).map(|at| (at % 251) as u8).collect(), Vec::new());
    while let Ok(written) = writer.try_write(&chunk) {
        sent.extend_from_slice(&chunk[..written]);
    }
    writer.shut();
    drop(writer);
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
}

#[tokio::test]
async fn plain_text_is_accepted_only_in_permissive_mode() {
    let site = Site::new();
    let server = |mode| network(site.node(&["127.0.0.1"], ClientAuth::None), mode, PeerKind::Clients);
    let permissive = server(TlsMode::Permissive);
    assert!(!connect(&OsNetwork, &permissive).await.1.unwrap().is_encrypted());
    assert!(connect(&site.client(site.trust_only()), &permissive).await.1.unwrap().is_encrypted());
    assert_fails(connect(&OsNetwork, &server(TlsMode::Enforcing)).await.1, "does not use TLS");
}

#[tokio::test]
async fn only_permissive_mode_falls_back_to_plain_text() {
    let site = Site::new();
    let listener = OsNetwork.listen(([127, 0, 0, 1], 0).into()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            open.push(stream);
        }
    });
    let member = |mode| network(site.node(&["127.0.0.1"], ClientAuth::None), mode, PeerKind::Members);
    assert!(!member(TlsMode::Permissive).connect(&address).await.unwrap().is_encrypted());
    assert_fails(member(TlsMode::Enforcing).connect(&address).await, "does not use TLS");
}

#[tokio::test]
async fn untrusted_mismatched_and_expired_certificates_are_explained() {
    let (site, stranger) = (Site::new(), Site::new());
    let server = |hosts| network(site.node(hosts, ClientAuth::None), TlsMode::Enforcing, PeerKind::Clients);
    let (good, misnamed, client) =
        (server(&["127.0.0.1"]), server(&["db.example"]), site.client(site.trust_only()));
    let (at_client, at_server) = connect(&stranger.client(stranger.trust_only()), &good).await;
    assert_fails(at_client, "not signed by a trusted CA");
    assert_fails(at_server, "does not trust our certificate");
    assert_fails(connect(&client, &misnamed).await.0, "is not for 127.0.0.1");
    connect(&misnamed, &misnamed).await.0.expect("a node accepts its own certificate under any name");
    site.clock.0.store(NOW_MS + 31 * DAY_MS, Ordering::Relaxed);
    let (at_client, at_server) = connect(&client, &good).await;
    assert_fails(at_client, "expired 24 hours ago");
    assert_fails(at_server, "our certificate has expired");
}

#[tokio::test]
async fn client_certificates_are_required_if_configured_and_always_from_members() {
    let (site, stranger) = (Site::new(), Site::new());
    let anonymous = site.client(site.trust_only());
    let known = site.client(site.issue("app", &[], 30));
    let foreign = site.client(TlsFiles { ca: site.trust_only().ca, ..stranger.issue("app", &[], 30) });
    for (client_auth, peers, accepted) in [
        (ClientAuth::None, PeerKind::Clients, [true, true, true]),
        (ClientAuth::Optional, PeerKind::Clients, [true, true, false]),
        (ClientAuth::Require, PeerKind::Clients, [false, true, false]),
        (ClientAuth::None, PeerKind::Members, [false, true, false]),
    ] {
        let server = network(site.node(&["127.0.0.1"], client_auth), TlsMode::Enforcing, peers);
        for (client, is_accepted) in [&anonymous, &known, &foreign].into_iter().zip(accepted) {
            assert_eq!(
                connect(client, &server).await.1.is_ok(),
                is_accepted,
                "{client_auth:?} {peers:?} {client:?}"
            );
        }
    }
}

#[tokio::test]
async fn changed_files_are_used_unless_they_are_invalid() {
    let site = Site::new();
    let certificates = site.node(&["db.example"], ClientAuth::None);
    let server = network(certificates.clone(), TlsMode::Enforcing, PeerKind::Clients);
    assert_eq!(certificates.reload(), Ok(false));
    assert_eq!(certificates.faults(&NodeAddresses::default()), [""; 0]);
    let addresses = NodeAddresses {
        for_members: Some("127.0.0.1:1".to_owned()),
        for_clients: Some("db.example:2".to_owned()),
    };
    assert_eq!(
        certificates.faults(&addresses),
        ["is not for 127.0.0.1, so other members cannot connect to 127.0.0.1:1"]
    );
    let files = site.issue("node", &["127.0.0.1"], 2);
    assert_eq!(certificates.reload(), Ok(true));
    assert_eq!(
        certificates.faults(&addresses),
        [
            "is not for db.example, so clients that verify it cannot connect to db.example:2",
            "expires within 48 hours"
        ]
    );
    site.clock.0.store(NOW_MS + 3 * DAY_MS, Ordering::Relaxed);
    assert_eq!(certificates.faults(&NodeAddresses::default()), ["has expired, so new connections fail"]);
    site.clock.0.store(NOW_MS, Ordering::Relaxed);
    std::fs::copy(site.issue("other", &[], 2).key.unwrap(), files.key.unwrap()).unwrap();
    assert_fails(certificates.reload(), "is not the key of");
    connect(&site.client(site.trust_only()), &server).await.0.unwrap();
}

#[test]
fn node_refuses_files_that_members_would_not_accept() {
    let (site, stranger) = (Site::new(), Site::new());
    let load = |files| Certificates::of_node(files, ClientAuth::None, &site.world);
    let good = site.issue("node", &["127.0.0.1"], 1);
    assert_fails(
        load(TlsFiles { ca: stranger.trust_only().ca, ..good.clone() }),
        "not signed by a trusted CA",
    );
    assert_fails(load(TlsFiles { ca: "/no/such.pem".into(), ..good.clone() }), "/no/such.pem does not exist");
    assert_fails(load(TlsFiles { key: good.certificate.clone(), ..good.clone() }), "has no private key");
    assert_fails(load(TlsFiles { certificate: good.key.clone(), ..good.clone() }), "has no certificates");
    assert_fails(load(site.issue("app", &[], 1)), "serverAuth and clientAuth");
    site.clock.0.store(NOW_MS + 2 * DAY_MS, Ordering::Relaxed);
    assert_fails(load(good), "node.pem has a certificate that expired");
}
