//! Decides who a caller is, and whether it may make a request.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use raftmq_message::topic::{
    PARCEL_TOPIC, SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC,
    TRANS_OP_HALF_TOPIC, group_of_retry_topic,
};
use raftmq_world::{Clock, Mutation};

use crate::address::AddressPattern;
use crate::audit::{AuditLog, AuditSink};
use crate::denial::Denial;
use crate::directory::{Directory, Role, User};
use crate::key::{AclKey, NODE_ACCESS_KEY};
use crate::rate_limit::RateLimiter;
use crate::rule::{Action, Actions, Resource, ResourceKind};

/// The topics that hold delayed and half messages of all other topics. Only a super user may read them.
const MIXED_TOPICS: [&str; 6] = [
    PARCEL_TOPIC,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    TRANS_HALF_TOPIC,
    TRANS_OP_HALF_TOPIC,
    TRANS_CHECK_MAX_TIME_TOPIC,
];

/// An authenticated caller.
#[derive(Clone, Debug)]
pub enum Principal {
    /// A holder of the cluster's key.
    Node,
    /// A caller at an address that needs no authentication.
    TrustedAddress,
    User(Arc<User>),
}

/// A right that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    /// At least one of the actions on the resource.
    Any(Resource<'a>, Actions),
    SuperUser,
    /// The right to answer request messages through this reply topic. Every consumer has it.
    Reply(&'a str),
}

impl<'a> Need<'a> {
    /// Returns the need for a topic. A retry topic belongs to its consumer group, whose consumers also send to it.
    pub fn topic(name: &'a str, actions: Actions) -> Self {
        match group_of_retry_topic(name) {
            Some(group) => Self::group(group, actions.sub_for_pub()),
            None if MIXED_TOPICS.contains(&name) => Self::SuperUser,
            None => Self::Any(Resource { kind: ResourceKind::Topic, name }, actions),
        }
    }

    pub fn group(name: &'a str, actions: Actions) -> Self {
        Self::Any(Resource { kind: ResourceKind::Group, name }, actions)
    }

    pub fn cluster(name: &'a str, actions: Actions) -> Self {
        Self::Any(Resource { kind: ResourceKind::Cluster, name }, actions)
    }
}

impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any(resource, actions) => write!(f, "{} on {resource}", actions.names().join(" or ")),
            Self::SuperUser => f.write_str("of a super user"),
            Self::Reply(topic) => write!(f, "Sub on some topic, or Pub on Topic:{topic}"),
        }
    }
}

impl Principal {
    /// Returns the caller's name in the audit log.
    pub fn name(&self) -> &str {
        match self {
            Self::Node => NODE_ACCESS_KEY,
            Self::TrustedAddress => "@trusted-address",
            Self::User(user) => &user.name,
        }
    }

    /// Returns the user, unless the caller may do everything.
    pub fn restricted_user(&self) -> Option<&User> {
        match self {
            Self::User(user) if !user.is_super => Some(user),
            _ => None,
        }
    }

    /// Returns true if a rule forbids the caller to consume a topic. A missing permission is no denial.
    pub fn is_denied(&self, topic: &str, source: IpAddr) -> bool {
        self.restricted_user().is_some_and(|user| user.rules.deny_consuming(topic, source))
    }

    pub fn has(&self, need: Need<'_>, source: IpAddr) -> bool {
        self.restricted_user().is_none_or(|user| match need {
            Need::Any(resource, actions) => user.rules.allow(resource, actions, source),
            Need::SuperUser => false,
            Need::Reply(name) => {
                let topic = Resource { kind: ResourceKind::Topic, name };
                user.rules.allow_some_subscription(source)
                    || user.rules.allow(topic, Actions::of(&[Action::Pub]), source)
            }
        })
    }

    /// # Errors
    /// The caller lacks the right.
    pub fn require(&self, need: Need<'_>, source: IpAddr) -> Result<(), Denial> {
        if self.has(need, source) {
            return Ok(());
        }
        Err(Denial::Forbidden { user: self.name().to_owned(), need: need.to_string() })
    }

    /// Returns the caller's highest role in a cluster.
    pub fn role(&self, cluster: &str, source: IpAddr) -> Option<Role> {
        let of_cluster = |action| Need::cluster(cluster, Actions::of(&[action]));
        let roles = [
            (Role::Own, Need::SuperUser),
            (Role::Operate, of_cluster(Action::Update)),
            (Role::View, of_cluster(Action::Get)),
        ];
        roles.into_iter().find(|(_, need)| self.has(*need, source)).map(|(role, _)| role)
    }
}

/// The access control of a process, which its groups, its name server and its HTTP server share.
#[derive(Debug)]
pub struct AccessControl {
    pub key: AclKey,
    /// False if users can be managed, but requests are not checked yet.
    pub is_enforced: bool,
    pub audit: AuditLog,
    clock: Arc<dyn Clock>,
    rate_limiter: RateLimiter,
}

impl AccessControl {
    pub fn new(key: AclKey, is_enforced: bool, clock: Arc<dyn Clock>, audit_sink: Option<AuditSink>) -> Self {
        Self {
            key,
            is_enforced,
            audit: AuditLog::new(clock.clone(), audit_sink),
            clock,
            rate_limiter: RateLimiter::default(),
        }
    }

    /// Identifies the sender of a signed request. `is_signed_with` tells whether the request's signature was made with a secret.
    ///
    /// # Errors
    /// The caller is not at a trusted address, and has not proved that it is an enabled user.
    pub fn authenticate(
        &self,
        directory: &Directory,
        source: IpAddr,
        access_key: Option<&str>,
        is_signed_with: impl FnOnce(&str) -> bool,
    ) -> Result<Principal, Denial> {
        let is_trusted = |user: &&Arc<User>| {
            user.is_enabled && AddressPattern::any_contains(&user.trusted_addresses, source)
        };
        let identified = match access_key.map(|name| (name, directory.user(name).filter(is_trusted))) {
            Some((_, Some(user))) => Ok(Principal::User(user.clone())),
            Some((name, None)) => self.check_secret(directory, name, is_signed_with),
            None => Err(Denial::Unauthenticated { cause: "no access key" }),
        };
        match identified {
            // A super user needs no trusted address, and keeps its name in the audit log.
            Ok(principal) if principal.restricted_user().is_none() => Ok(principal),
            _ if AddressPattern::any_contains(directory.trusted_addresses(), source) => {
                Ok(Principal::TrustedAddress)
            }
            identified => identified,
        }
    }

    /// Returns true if logins are enforced, and another key has encrypted the secrets of all users.
    pub fn refuses_all_users(&self, directory: &Directory) -> bool {
        let is_foreign = |user: &User| self.key.open(&user.name, &user.secret).is_none();
        self.is_enforced && directory.users().len() > 0 && directory.users().all(is_foreign)
    }

    /// Identifies a caller by its secret alone, whatever its address is. `proves` tells whether the caller knows a secret.
    ///
    /// # Errors
    /// The user is unknown or disabled, or the caller does not know its secret.
    pub fn check_secret(
        &self,
        directory: &Directory,
        name: &str,
        proves: impl FnOnce(&str) -> bool,
    ) -> Result<Principal, Denial> {
        let user = directory.user(name);
        let secret = user.and_then(|user| self.key.open(name, &user.secret));
        // The proof is checked for an unknown name too, so that the time of the answer does not tell which names exist.
        let is_proved =
            proves(secret.unwrap_or(self.key.node_secret())) || Mutation::AcceptAnySignature.is_on();
        let cause = match user {
            None if name == NODE_ACCESS_KEY && is_proved => return Ok(Principal::Node),
            None if name == NODE_ACCESS_KEY => "another acl_key_file",
            None => "unknown user",
            Some(_) if secret.is_none() => "this node's key cannot decrypt the secret",
            Some(_) if !is_proved => "wrong secret",
            Some(user) if !user.is_enabled => "disabled user",
            Some(user) => return Ok(Principal::User(user.clone())),
        };
        Err(Denial::Unauthenticated { cause })
    }

    /// Counts a request with its bytes towards the caller's rate limits.
    ///
    /// # Errors
    /// A limit is reached, and the request is not counted. The text names the limit.
    pub fn admit(&self, principal: &Principal, bytes: impl FnOnce() -> u64) -> Result<(), String> {
        match principal {
            Principal::User(user) if user.limits != Default::default() => {
                self.rate_limiter.admit(user, bytes(), self.clock.monotonic())
            }
            _ => Ok(()),
        }
    }

    /// Counts bytes that an admitted request has caused. The user's next requests wait for them.
    pub fn charge(&self, user: &User, bytes: u64) {
        if user.limits.bytes_per_second != 0 {
            self.rate_limiter.charge(user, bytes, self.clock.monotonic());
        }
    }

    /// Returns false while a user is over its limit of bytes.
    pub fn has_bytes_left(&self, user: &User) -> bool {
        self.rate_limiter.has_bytes_left(user, self.clock.monotonic())
    }

    /// Returns the value of a cookie that every node accepts as this user for `lifetime_ms`, or until its secret changes.
    pub fn new_cookie(&self, user: &User, lifetime_ms: i64) -> String {
        let text = format!("{}.{}", URL_SAFE_NO_PAD.encode(&user.name), self.clock.now_ms() + lifetime_ms);
        format!("{text}.{}", self.key.sign_cookie(&text, &user.secret))
    }

    /// # Errors
    /// The cookie is forged or has expired, or its user has changed.
    pub fn check_cookie(&self, directory: &Directory, cookie: &str) -> Result<Principal, Denial> {
        let user = || {
            let (text, signature) = cookie.rsplit_once('.')?;
            let (name, expires_ms) = text.split_once('.')?;
            let user = directory.user(&String::from_utf8(URL_SAFE_NO_PAD.decode(name).ok()?).ok()?)?;
            let is_signed = self.key.are_equal(signature, &self.key.sign_cookie(text, &user.secret));
            (is_signed && user.is_enabled && self.clock.now_ms() < expires_ms.parse().ok()?)
                .then(|| user.clone())
        };
        user().map(Principal::User).ok_or(Denial::Unauthenticated { cause: "invalid or expired cookie" })
    }
}
