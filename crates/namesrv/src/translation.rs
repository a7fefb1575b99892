//! Gives each client the address at which it reaches a broker, where that depends on the client.

use std::fmt::Debug;
use std::net::IpAddr;

use raftmq_remoting::Command;
use raftmq_remoting::codes::request;

/// The answers to these requests contain the addresses of brokers.
const TRANSLATED_CODES: [i32; 2] = [request::GET_ROUTEINFO_BY_TOPIC, request::GET_BROKER_CLUSTER_INFO];

/// Knows the other addresses of one broker. None of them contains a character that JSON escapes.
pub trait AddressTranslation: Debug + Send + Sync {
    /// Returns the broker's registered address and the one for this client, if they differ.
    fn for_client(&self, client: IpAddr) -> Option<(String, String)>;
}

pub(crate) fn translate(
    translation: &dyn AddressTranslation,
    client: IpAddr,
    code: i32,
    answer: &mut Command,
) {
    if TRANSLATED_CODES.contains(&code)
        && let Some((registered, reachable)) = translation.for_client(client)
    {
        let body = String::from_utf8_lossy(&answer.body);
        answer.body = body.replace(&format!("\"{registered}\""), &format!("\"{reachable}\"")).into();
    }
}
