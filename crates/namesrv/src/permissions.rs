//! Checks each request against the permission of its code. A code without a row is refused.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_access::Action::{Delete, Get, List, Pub, Sub, Update};
use raftmq_access::{AccessControl, Action, Actions, Denial, Directory, Need, Principal};
use raftmq_message::topic::{AUTO_CREATE_TOPIC, reply_topic};
use raftmq_remoting::codes::request::*;
use raftmq_remoting::codes::response;
use raftmq_remoting::{Command, signature};

/// The users of a broker group, with the name of its cluster.
pub type ClusterUsers = (Arc<str>, Arc<Directory>);

/// The access control of a name server.
#[derive(Clone)]
pub struct NamesrvAccess {
    pub control: Arc<AccessControl>,
    /// Returns the users of a group in this process. Without it, the name server fetches those of a registered group.
    pub users: Option<Arc<dyn Fn() -> Option<ClusterUsers> + Send + Sync>>,
}

impl fmt::Debug for NamesrvAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamesrvAccess").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Permission {
    /// Every authenticated caller has it.
    Anyone,
    Topic(&'static [Action]),
    AllTopics(Action),
    Cluster(Action),
    /// The caller needs a node's key or a super user's rights, because a registered broker gets the clients' messages.
    Broker,
}

fn permission_of(code: i32) -> Option<Permission> {
    Some(match code {
        GET_ROUTEINFO_BY_TOPIC => Permission::Topic(&[Pub, Sub, Get]),
        DELETE_TOPIC_IN_NAMESRV => Permission::Topic(&[Delete]),
        GET_BROKER_CLUSTER_INFO => Permission::Anyone,
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER
        | GET_TOPICS_BY_CLUSTER
        | GET_SYSTEM_TOPIC_LIST_FROM_NS
        | GET_UNIT_TOPIC_LIST
        | GET_HAS_UNIT_SUB_TOPIC_LIST
        | GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST => Permission::AllTopics(List),
        GET_KV_CONFIG | GET_KVLIST_BY_NAMESPACE | GET_NAMESRV_CONFIG | GET_BROKER_MEMBER_GROUP => {
            Permission::Cluster(Get)
        }
        PUT_KV_CONFIG
        | DELETE_KV_CONFIG
        | UPDATE_NAMESRV_CONFIG
        | WIPE_WRITE_PERM_OF_BROKER
        | ADD_WRITE_PERM_OF_BROKER => Permission::Cluster(Update),
        REGISTER_BROKER | REGISTER_FOLLOWER | UNREGISTER_BROKER | BROKER_HEARTBEAT | QUERY_DATA_VERSION => {
            Permission::Broker
        }
        _ => return None,
    })
}

/// The result of a check.
pub(crate) enum Verdict {
    /// The request may be executed. It has the caller if the audit log has to record the request.
    Allowed(Option<Principal>),
    /// The caller cannot be authenticated before this name server knows the users.
    UsersUnknown,
    Refused {
        answer: Command,
        is_authenticated: bool,
    },
}

pub(crate) fn check(
    control: &AccessControl,
    users: Option<ClusterUsers>,
    peer: SocketAddr,
    request: &Command,
) -> Verdict {
    let (cluster, directory) = users.unwrap_or_default();
    let access_key = signature::access_key(request);
    let deny = |denial: Denial| {
        let (user, name) = (access_key.as_deref().unwrap_or_default(), signature::request_name(request.code));
        control.audit.record_denial(user, peer, &name, &denial);
        let answer = Command::response_to(request, response::NO_PERMISSION).with_remark(denial.to_string());
        Verdict::Refused { answer, is_authenticated: matches!(denial, Denial::Forbidden { .. }) }
    };
    let is_signed_with = |secret: &str| signature::is_signed_with(request, secret.as_bytes());
    let principal = match control.authenticate(&directory, peer.ip(), access_key.as_deref(), is_signed_with) {
        Ok(principal) => principal,
        Err(_) if directory.version() == 0 => return Verdict::UsersUnknown,
        Err(denial) => return deny(denial),
    };
    let Some(permission) = permission_of(request.code) else {
        let answer = Command::response_to(request, response::REQUEST_CODE_NOT_SUPPORTED);
        let answer = answer.with_remark(unsupported_remark(request.code));
        return Verdict::Refused { answer, is_authenticated: true };
    };
    let topic = request.ext.get("topic").unwrap_or_default();
    // Every producer asks for the first route, and every consumer that answers a request message for the second.
    let is_common_route = || {
        request.code == GET_ROUTEINFO_BY_TOPIC
            && (topic == AUTO_CREATE_TOPIC || topic == reply_topic(&cluster))
    };
    let need = match permission {
        Permission::Anyone => return Verdict::Allowed(None),
        Permission::Topic(_) if is_common_route() => return Verdict::Allowed(None),
        Permission::Topic(actions) => Need::topic(&topic, Actions::of(actions)),
        Permission::AllTopics(action) => Need::topic("", Actions::of(&[action])),
        Permission::Cluster(action) => Need::cluster(&cluster, Actions::of(&[action])),
        Permission::Broker => Need::SuperUser,
    };
    let is_change = matches!(permission, Permission::Cluster(Update) | Permission::Topic([Delete]))
        || (matches!(request.code, REGISTER_BROKER | UNREGISTER_BROKER)
            && matches!(principal, Principal::User(_)));
    principal
        .require(need, peer.ip())
        .map_or_else(deny, |()| Verdict::Allowed(is_change.then_some(principal)))
}
