//! [`UserPart`]: a value of a user that changes by itself. A broker group with an outdated secret can so get a new rule without
//! bringing that secret back. The encoding is in logs, so the variants keep their order.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::address::AddressPattern;
use crate::directory::User;
use crate::key::SealedSecret;
use crate::rule::{ResourcePattern, Rule};

/// Names a [`UserPart`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserField {
    Secret,
    Super,
    Enabled,
    Addresses,
    RequestRate,
    ByteRate,
    Rules(ResourcePattern),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserPart {
    /// Creates, replaces or removes the user.
    Whole(Option<User>),
    Secret(SealedSecret),
    Super(bool),
    Enabled(bool),
    Addresses(Vec<AddressPattern>),
    RequestRate(u64),
    ByteRate(u64),
    Rules(ResourcePattern, Vec<Rule>),
}

impl User {
    fn rules_for(&self, resource: &ResourcePattern) -> &[Rule] {
        let rules = self.rules.as_slice();
        &rules[rules.partition_point(|rule| rule.resource < *resource)
            ..rules.partition_point(|rule| rule.resource <= *resource)]
    }

    fn part(&self, field: &UserField) -> UserPart {
        match field {
            UserField::Secret => UserPart::Secret(self.secret.clone()),
            UserField::Super => UserPart::Super(self.is_super),
            UserField::Enabled => UserPart::Enabled(self.is_enabled),
            UserField::Addresses => UserPart::Addresses(self.trusted_addresses.clone()),
            UserField::RequestRate => UserPart::RequestRate(self.limits.requests_per_second),
            UserField::ByteRate => UserPart::ByteRate(self.limits.bytes_per_second),
            UserField::Rules(resource) => {
                UserPart::Rules(resource.clone(), self.rules_for(resource).to_vec())
            }
        }
    }

    /// Returns the parts that differ from those of `old`, and the `named` ones.
    pub fn parts_since(&self, old: &Self, named: &BTreeSet<UserField>) -> Vec<UserPart> {
        use UserField::{Addresses, ByteRate, Enabled, RequestRate, Rules, Secret, Super};
        let rules = self.rules.as_slice().iter().chain(old.rules.as_slice());
        let mut fields: BTreeSet<_> = rules.map(|rule| Rules(rule.resource.clone())).collect();
        fields.extend([Secret, Super, Enabled, Addresses, RequestRate, ByteRate]);
        fields.retain(|field| self.part(field) != old.part(field));
        fields.union(named).map(|field| self.part(field)).collect()
    }
}

impl UserPart {
    /// Returns the name under which the part is stored.
    pub fn name(&self) -> String {
        match self {
            Self::Whole(_) => "",
            Self::Secret(_) => "secret",
            Self::Super(_) => "super",
            Self::Enabled(_) => "enabled",
            Self::Addresses(_) => "addresses",
            Self::RequestRate(_) => "request rate",
            Self::ByteRate(_) => "byte rate",
            Self::Rules(resource, _) => return format!("rules/{resource}"),
        }
        .to_owned()
    }

    /// Only [`Self::Whole`] creates a user.
    pub fn apply(self, user: &mut Option<User>) {
        match (self, user) {
            (Self::Whole(whole), user) => *user = whole,
            (_, None) => {}
            (Self::Secret(secret), Some(user)) => user.secret = secret,
            (Self::Super(is_super), Some(user)) => user.is_super = is_super,
            (Self::Enabled(is_enabled), Some(user)) => user.is_enabled = is_enabled,
            (Self::Addresses(addresses), Some(user)) => user.trusted_addresses = addresses,
            (Self::RequestRate(rate), Some(user)) => user.limits.requests_per_second = rate,
            (Self::ByteRate(rate), Some(user)) => user.limits.bytes_per_second = rate,
            (Self::Rules(resource, rules), Some(user)) => {
                user.rules.remove(|rule| rule.resource == resource);
                user.rules.put(rules);
            }
        }
    }

    /// Returns true if the part may take a login or a right away from the user `old`.
    pub fn revokes(&self, old: Option<&User>) -> bool {
        match (self, old) {
            (Self::Whole(new), _) => new.is_none() || old.is_some(),
            (Self::Secret(_), _) => true,
            (Self::Super(is_granted) | Self::Enabled(is_granted), _) => !is_granted,
            (Self::RequestRate(_) | Self::ByteRate(_), _) | (_, None) => false,
            (Self::Addresses(new), Some(old)) => {
                old.trusted_addresses.iter().any(|address| !new.contains(address))
            }
            (Self::Rules(resource, new), Some(old)) => {
                let old = old.rules_for(resource);
                let is_in = |rule: &Rule, rules: &[Rule]| {
                    rules.iter().any(|wider| {
                        *wider == Rule { actions: wider.actions, ..rule.clone() }
                            && rule.actions.iter().all(|action| wider.actions.contains(action))
                    })
                };
                old.iter().any(|rule| rule.allows && !is_in(rule, new))
                    || new.iter().any(|rule| !rule.allows && !is_in(rule, old))
            }
        }
    }
}
