//! Remembers the rights that an open connection relies on. Each request is checked when it arrives, but a connection also gets
//! messages later, for the pulls that wait on it. So it is closed when it loses a right that it has used.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use raftmq_message::topic::GROUP_NAME_LEN_MAX;

use crate::address::AddressPattern;
use crate::control::{Need, Principal};
use crate::directory::{Directory, User};
use crate::rule::{Action, Actions, Resource, ResourceKind};

/// A connection remembers this many subscribed names of each kind for a user. With more, any change of the user closes it.
const NAMES_MAX: usize = 4096;
const SUBSCRIBE: Actions = Actions::of(&[Action::Sub]);

#[derive(Debug, Default)]
pub struct Grants {
    /// True once the connection has made a pull, which may still be waiting.
    pub has_pulled: bool,
    /// The user who last sent or asked for messages. The connection's output counts towards its rate limit.
    pub payer: Option<Arc<User>>,
    uses_trusted_address: bool,
    users: BTreeMap<String, UserGrants>,
}

#[derive(Debug)]
struct UserGrants {
    /// The user when the connection first used it.
    user: Arc<User>,
    subscribed: BTreeMap<ResourceKind, BTreeSet<String>>,
    /// True if the connection has used rights that `subscribed` does not list.
    is_incomplete: bool,
}

impl Grants {
    /// Records that the connection has authenticated as `principal`, and has used a right if one is given.
    pub fn record(&mut self, principal: &Principal, need: Option<Need<'_>>) {
        let user = match principal {
            Principal::Node => return,
            Principal::TrustedAddress => return self.uses_trusted_address = true,
            Principal::User(user) => user,
        };
        let grants = match self.users.get_mut(&user.name) {
            Some(grants) => grants,
            None => {
                let grants =
                    UserGrants { user: user.clone(), subscribed: BTreeMap::new(), is_incomplete: false };
                self.users.entry(user.name.clone()).or_insert(grants)
            }
        };
        match need {
            Some(Need::Any(resource, SUBSCRIBE)) => grants.add(resource),
            Some(Need::SuperUser) => grants.is_incomplete = true,
            _ => {}
        }
    }

    /// Returns true if the connection from `source` would still be granted everything that it has used.
    pub fn hold(&self, directory: &Directory, source: IpAddr) -> bool {
        (!self.uses_trusted_address || AddressPattern::any_contains(directory.trusted_addresses(), source))
            && self
                .users
                .iter()
                .all(|(name, grants)| directory.user(name).is_some_and(|user| grants.hold(user, source)))
    }

    /// Returns true if one of the connection's callers has a right now.
    pub fn include(&self, directory: &Directory, need: Need<'_>, source: IpAddr) -> bool {
        let mut users = self.users.keys().filter_map(|name| directory.user(name));
        self.hold(directory, source)
            && (self.uses_trusted_address
                || users.any(|user| Principal::User(user.clone()).has(need, source)))
    }
}

impl UserGrants {
    fn add(&mut self, Resource { kind, name }: Resource<'_>) {
        let names = self.subscribed.entry(kind).or_default();
        if names.contains(name) {
            return;
        }
        if names.len() < NAMES_MAX && name.len() <= GROUP_NAME_LEN_MAX {
            names.insert(name.to_owned());
        } else {
            self.is_incomplete = true;
        }
    }

    fn hold(&self, now: &User, source: IpAddr) -> bool {
        let is_trusted = |user: &User| AddressPattern::any_contains(&user.trusted_addresses, source);
        let is_authenticated =
            now.is_enabled && now.secret == self.user.secret && (is_trusted(now) || !is_trusted(&self.user));
        let may_subscribe = |(kind, names): (&ResourceKind, &BTreeSet<String>)| {
            names.iter().all(|name| now.rules.allow(Resource { kind: *kind, name }, SUBSCRIBE, source))
        };
        let has_rights = || {
            if self.is_incomplete { *now == *self.user } else { self.subscribed.iter().all(may_subscribe) }
        };
        is_authenticated && (now.is_super || has_rights())
    }
}
