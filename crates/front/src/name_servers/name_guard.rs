//! Keeps a member from registering under the name of a RocketMQ broker. A name server believes the last
//! registration, so that broker's clients would be sent to a group without their messages and offsets.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_remoting::body::{ClusterInfo, KvTable};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext, fastjson};
use tokio::time::Instant;

use crate::group::runtime_keys::ROLE_KEY;
use crate::limits::{NAME_SERVER_TIMEOUT, REGISTRATION_INTERVAL};
use crate::name_servers::name_server::NameServer;
use crate::name_servers::peer::{PeerError, call_server};
use crate::reply::is_rocketmq_exception;

/// A listed address that is silent for this long counts as a former member's.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the last look at one name server.
#[derive(Default)]
pub(crate) struct NameGuard {
    checked_at: Option<Instant>,
    /// The address of the foreign broker that has this group's name.
    holder: Option<String>,
}

impl NameGuard {
    /// Fails if this member must not register. The result lasts for an interval, so that a new leader
    /// registers without a further request.
    pub(crate) async fn check(
        &mut self,
        name_server: &NameServer<'_>,
        is_registered: bool,
    ) -> Result<(), PeerError> {
        if self.checked_at.is_none_or(|at| at.elapsed() >= REGISTRATION_INTERVAL) {
            match strangers(name_server).await {
                Ok(listed) => self.find_holder(name_server, listed).await,
                Err(error @ PeerError::Call(_)) if !is_registered && self.holder.is_none() => {
                    return Err(error);
                }
                Err(_) => {}
            }
            self.checked_at = Some(Instant::now());
        }
        self.holder.clone().map_or(Ok(()), |holder| Err(PeerError::NameTaken(holder)))
    }

    async fn find_holder(&mut self, name_server: &NameServer<'_>, mut listed: BTreeSet<String>) {
        if self.holder.as_ref().is_some_and(|holder| listed.contains(holder)) {
            return;
        }
        // A name server that has restarted does not list the holder yet.
        listed.extend(self.holder.clone());
        let answers = join_all(listed.iter().map(|address| is_foreign(name_server, address))).await;
        let holder =
            listed.into_iter().zip(answers).find_map(|(address, is_foreign)| is_foreign.then_some(address));
        if let (None, Some(holder)) = (&self.holder, &holder) {
            tracing::error!(
                event = "two-groups",
                name_server = name_server.address,
                holder,
                "a broker of another system has this broker name, so this member does not register there; a \
                 migration needs a new broker group with another --broker-name"
            );
        }
        self.holder = holder;
    }
}

/// Returns the addresses that a name server lists under this group's name, and that are no member's.
async fn strangers(name_server: &NameServer<'_>) -> Result<BTreeSet<String>, PeerError> {
    let context = name_server.context;
    let request = Command::request(request::GET_BROKER_CLUSTER_INFO, Ext::new());
    let answer =
        call_server(&context.process.peers, name_server.address, request, NAME_SERVER_TIMEOUT).await?;
    let mut info: ClusterInfo = fastjson::parse(&answer.body).unwrap_or_default();
    let broker = info.broker_addr_table.remove(&context.config.broker_name).unwrap_or_default();
    let mut listed: BTreeSet<_> = broker.broker_addrs.into_values().collect();
    listed.remove(&context.config.advertise);
    for address in context.replica.group().status().members.iter().filter_map(|member| member.client.as_ref())
    {
        listed.remove(address);
    }
    Ok(listed)
}

async fn is_foreign(name_server: &NameServer<'_>, address: &str) -> bool {
    let request = Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new());
    match call_server(&name_server.context.process.peers, address, request, BROKER_TIMEOUT).await {
        Ok(answer) => {
            fastjson::parse::<KvTable>(&answer.body).is_ok_and(|info| !info.table.contains_key(ROLE_KEY))
        }
        Err(PeerError::Refused { code, remark }) => {
            code == response::NO_PERMISSION || is_rocketmq_exception(&remark)
        }
        Err(_) => false,
    }
}
