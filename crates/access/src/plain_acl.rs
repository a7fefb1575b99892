//! The accounts of RocketMQ's ACL 1.0, as `plain_acl.yml` and mqadmin of 4.x describe them, expressed as users with rules.

use std::fmt;

use raftmq_message::topic::TRACE_TOPIC;

use crate::address::AddressPattern;
use crate::directory::{Edit, User};
use crate::editor::{EditError, Editor, UserUpdate};
use crate::quoted;
use crate::rule::{Action, Actions, ResourceKind, ResourcePattern, Rule, Rules};

/// `PUB`, `SUB`, `PUB|SUB` or `DENY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlainPermission {
    publish: bool,
    subscribe: bool,
}

impl PlainPermission {
    /// # Errors
    /// The text is none of the four. RocketMQ would silently take it for `DENY`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (publish, subscribe) = match text.split('|').map(str::trim).collect::<Vec<_>>()[..] {
            ["DENY"] => (false, false),
            ["PUB"] => (true, false),
            ["SUB"] => (false, true),
            ["PUB", "SUB"] | ["SUB", "PUB"] => (true, true),
            _ => {
                return Err(format!(
                    "{} is not a permission: expected PUB, SUB, PUB|SUB or DENY",
                    quoted(text)
                ));
            }
        };
        Ok(Self { publish, subscribe })
    }

    /// Parses the permission for one topic or group, such as `orders=PUB`.
    ///
    /// # Errors
    /// The name or the permission is invalid.
    pub fn parse_named(text: &str) -> Result<(String, Self), String> {
        let (name, permission) = text
            .split_once('=')
            .ok_or_else(|| format!("{} does not have the form NAME=PUB|SUB", quoted(text)))?;
        ResourcePattern::literal(ResourceKind::Topic, name.trim())?;
        Ok((name.trim().to_owned(), Self::parse(permission)?))
    }

    /// Returns the rules for this permission. The actions that it lacks are denied, so that no default rule adds them.
    fn rules(self, resource: ResourcePattern, is_default: bool) -> impl Iterator<Item = Rule> {
        [true, false].into_iter().filter_map(move |allows| {
            let actions = [(Action::Pub, self.publish), (Action::Sub, self.subscribe)];
            let actions: Vec<_> =
                actions.into_iter().filter(|(_, has)| *has == allows).map(|(action, _)| action).collect();
            (!actions.is_empty()).then(|| Rule {
                allows,
                is_default,
                ..Rule::allowing(resource.clone(), Actions::of(&actions))
            })
        })
    }

    fn of_rules(rules: &[Rule]) -> Self {
        let allows = |action| rules.iter().any(|rule| rule.allows && rule.actions.contains(action));
        Self { publish: allows(Action::Pub), subscribe: allows(Action::Sub) }
    }
}

impl fmt::Display for PlainPermission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.publish, self.subscribe) {
            (true, true) => "PUB|SUB",
            (true, false) => "PUB",
            (false, true) => "SUB",
            (false, false) => "DENY",
        })
    }
}

/// One account. In an update, `None` keeps the present value.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PlainAccount {
    pub access_key: String,
    pub secret_key: Option<String>,
    pub trusted_addresses: Option<Vec<AddressPattern>>,
    pub is_admin: bool,
    pub default_topic: Option<PlainPermission>,
    pub default_group: Option<PlainPermission>,
    pub topics: Option<Vec<(String, PlainPermission)>>,
    pub groups: Option<Vec<(String, PlainPermission)>>,
}

/// Leaves out the secret, so that it cannot reach a log.
impl fmt::Debug for PlainAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PlainAccount").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

/// The content of a `plain_acl.yml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlainAcl {
    /// `None` if the file does not mention the global whitelist.
    pub trusted_addresses: Option<Vec<AddressPattern>>,
    pub accounts: Vec<PlainAccount>,
}

impl PlainAccount {
    /// Describes a user without its secret. Rules that ACL 1.0 cannot express, such as those for prefixes, are left out.
    pub fn of(user: &User) -> Self {
        let by_resource = || {
            user.rules.as_slice().chunk_by(|a, b| (&a.resource, a.is_default) == (&b.resource, b.is_default))
        };
        let default = |kind| {
            let found = by_resource().find(|rules| rules[0].resource == ResourcePattern::all_of(kind));
            Some(found.map(PlainPermission::of_rules).unwrap_or_default())
        };
        let named = |kind| {
            let name_of = |rules: &[Rule]| {
                rules[0].resource.literal_name(kind).filter(|_| !rules[0].is_default).map(str::to_owned)
            };
            Some(
                by_resource()
                    .filter_map(|rules| Some((name_of(rules)?, PlainPermission::of_rules(rules))))
                    .collect(),
            )
        };
        Self {
            access_key: user.name.clone(),
            secret_key: None,
            trusted_addresses: Some(user.trusted_addresses.clone()),
            is_admin: user.is_super,
            default_topic: default(ResourceKind::Topic),
            default_group: default(ResourceKind::Group),
            topics: named(ResourceKind::Topic),
            groups: named(ResourceKind::Group),
        }
    }

    /// Creates the account, or changes the given values of an existing one.
    pub fn update(&self, editor: &Editor<'_>) -> Result<Edit, EditError> {
        editor.put(self.apply_to(self.user(editor)?)?)
    }

    /// Creates the account, or replaces the rules and addresses of an existing one.
    pub fn replace(&self, editor: &Editor<'_>) -> Result<Edit, EditError> {
        let emptied = User { rules: Rules::default(), trusted_addresses: Vec::new(), ..self.user(editor)? };
        editor.put(self.apply_to(emptied)?)
    }

    fn user(&self, editor: &Editor<'_>) -> Result<User, EditError> {
        let update = UserUpdate {
            secret: self.secret_key.as_deref(),
            is_super: Some(self.is_admin),
            is_enabled: None,
        };
        editor.updated_or_new(&self.access_key, update)
    }

    fn apply_to(&self, mut user: User) -> Result<User, String> {
        if let Some(addresses) = &self.trusted_addresses {
            user.trusted_addresses.clone_from(addresses);
        }
        // Every account of ACL 1.0 may send traces.
        let traces = Rule::allowing(
            ResourcePattern::literal(ResourceKind::Topic, TRACE_TOPIC)?,
            Actions::of(&[Action::Pub]),
        );
        let mut rules = vec![Rule { is_default: true, ..traces }];
        for (kind, default, named) in [
            (ResourceKind::Topic, self.default_topic, &self.topics),
            (ResourceKind::Group, self.default_group, &self.groups),
        ] {
            rules.extend(
                default.into_iter().flat_map(|default| default.rules(ResourcePattern::all_of(kind), true)),
            );
            let Some(named) = named else { continue };
            user.rules.remove(|rule| !rule.is_default && rule.resource.literal_name(kind).is_some());
            // As in RocketMQ, the last permission for a name counts.
            for (name, permission) in named.iter().cloned().collect::<std::collections::BTreeMap<_, _>>() {
                rules.extend(permission.rules(ResourcePattern::literal(kind, &name)?, false));
            }
        }
        user.rules.put(rules);
        Ok(user)
    }
}

impl PlainAcl {
    /// Splits the content into parts that each fit into one change of the directory. The whitelist is in the last one.
    pub fn into_parts(self) -> Vec<Self> {
        /// A part has at most this many accounts and permissions, unless a single account has more.
        const PART_SIZE_MAX: usize = 200;
        let (mut parts, mut last, mut size) = (Vec::new(), Self::default(), 0);
        for account in self.accounts {
            let own_size = 1 + account.topics.iter().chain(&account.groups).flatten().count();
            if size + own_size > PART_SIZE_MAX && size > 0 {
                parts.push(std::mem::take(&mut last));
                size = 0;
            }
            size += own_size;
            last.accounts.push(account);
        }
        parts.push(Self { trusted_addresses: self.trusted_addresses, ..last });
        parts
    }

    /// Returns the edits that store all accounts and the whitelist. Other users stay as they are.
    pub fn edits(&self, editor: &Editor<'_>) -> Result<Vec<Edit>, EditError> {
        let whitelist = self.trusted_addresses.clone().map(Edit::SetTrustedAddresses).map(Ok);
        self.accounts.iter().map(|account| account.replace(editor)).chain(whitelist).collect()
    }
}
