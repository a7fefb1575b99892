//! Runs with TLS and access control: their certificates and accounts.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use raftmq_tls::{
    Authority, CertificateRequest, Certificates, KeyType, PeerKind, SecureNetwork, TlsFiles, TlsMode,
};
use raftmq_world::{Credentials, Disk, DiskLayer, World};

use crate::network::host_ip;
use crate::time::EPOCH_MS;

/// The certificate is valid for this many days before and after the simulated time, so that no wrong clock makes it invalid.
const VALID_DAYS: u32 = 5000;
/// The certificate names this many hosts.
const HOST_COUNT: usize = 16;
/// Every secret begins with this text, which must not appear on any member's disk.
pub(crate) const SECRET_PREFIX: &str = "secret-of-";

/// The files that all machines of a run share. They are beside the simulated disks, so that no fault destroys them.
#[derive(Debug)]
pub(crate) struct SecurityFiles(BTreeMap<&'static str, String>);

/// The account as which a program signs its requests.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Account {
    /// A super user.
    Operator,
    /// May send and consume, but nothing else.
    Application,
}

#[derive(Debug)]
struct DiskWithFiles(Arc<dyn Disk>, Arc<SecurityFiles>);

impl DiskLayer for DiskWithFiles {
    fn below(&self) -> &dyn Disk {
        &*self.0
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match path.to_str().and_then(|path| self.1.0.get(path)) {
            Some(text) => Ok(Some(text.clone().into_bytes())),
            None => self.0.read(path),
        }
    }
}

pub(crate) fn credentials(name: &str) -> Credentials {
    Credentials::new(name, format!("{SECRET_PREFIX}{name}"))
}

impl SecurityFiles {
    /// The flags of a name server. A node needs [`NODE_FLAG`](Self::NODE_FLAG) too.
    pub(crate) const FLAGS: [&str; 6] = [
        "--tls=enforcing",
        "--tls-ca-file=/etc/ca.pem",
        "--tls-cert-file=/etc/node.pem",
        "--tls-key-file=/etc/node.key",
        "--acl",
        "--acl-key-file=/etc/acl.key",
    ];
    pub(crate) const NODE_FLAG: &str = "--initial-acl-file=/etc/plain_acl.yml";

    pub(crate) fn create() -> Arc<Self> {
        let now_ms = EPOCH_MS - i64::from(VALID_DAYS) * 24 * 3600 * 1000;
        let (authority, own) =
            Authority::create(KeyType::Ed25519, now_ms).expect("the system has random numbers");
        let hosts: Vec<_> = (0..HOST_COUNT).map(|host| host_ip(host).to_string()).collect();
        let request = CertificateRequest { name: "node", hosts: &hosts, now_ms, days: 2 * VALID_DAYS };
        let node = authority.issue(request).expect("the hosts are valid");
        let accounts = format!(
            "accounts:\n- {{accessKey: operator, secretKey: {SECRET_PREFIX}operator, admin: true}}\n\
             - {{accessKey: application, secretKey: {SECRET_PREFIX}application, defaultTopicPerm: PUB|SUB, defaultGroupPerm: SUB}}"
        );
        Arc::new(Self(BTreeMap::from([
            ("/etc/ca.pem", own.certificate),
            ("/etc/node.pem", node.certificate),
            ("/etc/node.key", node.key),
            ("/etc/acl.key", "the key of a simulated cluster".to_owned()),
            ("/etc/plain_acl.yml", accounts),
        ])))
    }

    /// Returns `world` with these files. With an account, its network also encrypts and signs, which servers do by themselves.
    pub(crate) fn add_to(self: &Arc<Self>, world: World, account: Option<Account>) -> World {
        let world = World { disk: Arc::new(DiskWithFiles(world.disk.clone(), self.clone())), ..world };
        let name = match account {
            Some(Account::Operator) => "operator",
            Some(Account::Application) => "application",
            None => return world,
        };
        let files = TlsFiles {
            ca: "/etc/ca.pem".into(),
            certificate: Some("/etc/node.pem".into()),
            key: Some("/etc/node.key".into()),
        };
        let certificates = Certificates::of_client(files, &world).expect("the files are valid");
        let network = SecureNetwork::new(world.network.clone()).with_tls(
            certificates,
            TlsMode::Enforcing,
            PeerKind::Clients,
        );
        World { network: Arc::new(network.with_credentials(Some(credentials(name)))), ..world }
    }
}
