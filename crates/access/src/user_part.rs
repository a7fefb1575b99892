//! [`UserPart`]: a value of a user that changes by itself. A broker group with an outdated secret can so get a new rule without
//! bringing that secret back. The encoding is in logs, so the variants keep their order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::address::AddressPattern;
use crate::directory::User;
use crate::editor::Editor;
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
    /// The rules for all resources, and the absence of other permissions.
    AllRules,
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
    /// Replaces all rules for a resource.
    Rules(ResourcePattern, Vec<Rule>),
    /// Removes the permissions for a resource, and keeps its denials.
    NoPermissions(ResourcePattern),
    /// Replaces the permissions for a resource. A broker group keeps its own denials of the actions that these rules do not name.
    AddedRules(ResourcePattern, Vec<Rule>),
    /// Replaces either the default rules for a resource, or the others.
    Policy {
        resource: ResourcePattern,
        is_default: bool,
        rules: Vec<Rule>,
    },
    NoRules,
    /// Removes the permissions for all other resources.
    OnlyResources(BTreeSet<ResourcePattern>),
    /// Has an effect only where it takes a right away. Its writer cannot tell, as it may have lost that right earlier.
    IfRevoking(Box<UserPart>),
    /// Creates the user, and leaves an existing one alone.
    IfMissing(User),
    /// Creates or replaces the user. An existing one keeps what an imported account cannot state: its limits, and being disabled.
    Account(User),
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
            UserField::AllRules => UserPart::OnlyResources(
                self.rules.as_slice().iter().map(|rule| rule.resource.clone()).collect(),
            ),
            UserField::Rules(resource) => {
                UserPart::Rules(resource.clone(), self.rules_for(resource).to_vec())
            }
        }
    }

    /// Returns the user with these parts applied. A part that would remove it is ignored.
    pub fn with_parts(&self, parts: &[UserPart]) -> Self {
        let mut user = Some(self.clone());
        parts.iter().for_each(|part| part.clone().apply(&mut user));
        user.unwrap_or_else(|| self.clone())
    }

    /// Returns the parts that differ from those of `old`, and the `named` ones.
    pub fn parts_since(&self, old: &Self, named: &BTreeSet<UserField>) -> Vec<UserPart> {
        use UserField::{Addresses, ByteRate, Enabled, RequestRate, Rules, Secret, Super};
        let rules = self.rules.as_slice().iter().chain(old.rules.as_slice());
        let mut fields: BTreeSet<_> = rules.map(|rule| Rules(rule.resource.clone())).collect();
        fields.extend([Secret, Super, Enabled, Addresses, RequestRate, ByteRate]);
        let names_all_rules = named.contains(&UserField::AllRules);
        fields.retain(|field| {
            self.part(field) != old.part(field) || names_all_rules && matches!(field, Rules(_))
        });
        fields.union(named).map(|field| self.part(field)).collect()
    }
}

fn by_policy(rules: Vec<Rule>) -> impl Iterator<Item = ((ResourcePattern, bool), Vec<Rule>)> {
    let mut policies = BTreeMap::<_, Vec<_>>::new();
    for rule in rules {
        policies.entry((rule.resource.clone(), rule.is_default)).or_default().push(rule);
    }
    policies.into_iter()
}

impl UserPart {
    pub fn adding(rules: Vec<Rule>) -> Vec<Self> {
        by_policy(rules).map(|((resource, _), rules)| Self::AddedRules(resource, rules)).collect()
    }

    pub fn replacing(rules: Vec<Rule>) -> Vec<Self> {
        by_policy(rules)
            .map(|((resource, is_default), rules)| Self::Policy { resource, is_default, rules })
            .collect()
    }

    /// Returns the name under which the part is stored. The parts of one change are applied in the order of their names.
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
            Self::NoPermissions(resource) => return format!("rules/{resource} "),
            Self::AddedRules(resource, rules) => {
                // A newer part of the same name undoes or repeats all that this one has done.
                let reach = |rule: &Rule| {
                    let sources = rule.sources.iter().map(ToString::to_string);
                    let tier = rule.is_default.then(|| "default".to_owned());
                    Vec::from_iter(rule.actions.names().into_iter().chain(sources).chain(tier)).join(",")
                };
                return format!("rules/{resource} {}", Vec::from_iter(rules.iter().map(reach)).join(" "));
            }
            Self::Policy { resource, is_default, .. } => return format!("policy/{resource} {is_default}"),
            Self::IfMissing(_) => "if missing",
            Self::Account(_) => "account",
            Self::NoRules => "no rules",
            Self::OnlyResources(_) => "only resources",
            Self::IfRevoking(part) => return part.name() + "?",
        }
        .to_owned()
    }

    /// Only the parts that hold a whole user create one.
    pub fn apply(self, user: &mut Option<User>) {
        match (self, user) {
            (Self::Whole(whole), user) => *user = whole,
            (Self::AddedRules(_, rules), user) => {
                *user = user.take().map(|old| Editor::with_rules(old, rules))
            }
            (Self::IfRevoking(part), user) => {
                if part.revokes(user.as_ref()) {
                    part.apply(user);
                }
            }
            (Self::IfMissing(new) | Self::Account(new), user @ None) => *user = Some(new),
            (_, None) | (Self::IfMissing(_), _) => {}
            (Self::Account(new), Some(user)) => {
                *user = User { is_enabled: user.is_enabled, limits: user.limits, ..new }
            }
            (Self::OnlyResources(kept), Some(user)) => {
                user.rules.remove(|rule| rule.allows && !kept.contains(&rule.resource))
            }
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
            (Self::Policy { resource, is_default, rules }, Some(user)) => {
                user.rules.remove(|rule| rule.resource == resource && rule.is_default == is_default);
                user.rules.put(rules);
            }
            (Self::NoRules, Some(user)) => user.rules.remove(|_| true),
            (Self::NoPermissions(resource), Some(user)) => {
                user.rules.remove(|rule| rule.allows && rule.resource == resource);
            }
        }
    }

    /// Returns the part for the broker groups that get only revocations. `old` is the user of the writer.
    pub fn as_revocation(&self, old: Option<&User>) -> Option<Self> {
        match self {
            _ if self.revokes(old) => Some(self.clone()),
            Self::Addresses(_) | Self::Rules(..) | Self::AddedRules(..) | Self::Policy { .. } => {
                Some(Self::IfRevoking(Box::new(self.clone())))
            }
            _ => None,
        }
    }

    /// Returns true if the part may take a login or a right away from the user `old`.
    pub fn revokes(&self, old: Option<&User>) -> bool {
        match (self, old) {
            (Self::Whole(new), _) => new.is_none() || old.is_some(),
            (Self::IfRevoking(part), _) => part.revokes(old),
            (Self::Account(_), _) => old.is_some(),
            (Self::Secret(_) | Self::NoPermissions(_) | Self::NoRules | Self::OnlyResources(_), _) => true,
            (Self::Super(is_granted) | Self::Enabled(is_granted), _) => !is_granted,
            (Self::RequestRate(_) | Self::ByteRate(_) | Self::IfMissing(_), _) | (_, None) => false,
            (Self::Addresses(new), Some(old)) => {
                old.trusted_addresses.iter().any(|address| !new.contains(address))
            }
            (
                Self::Rules(resource, new)
                | Self::AddedRules(resource, new)
                | Self::Policy { resource, rules: new, .. },
                Some(old),
            ) => {
                let old = old.rules_for(resource);
                let is_in = |rule: &Rule, rules: &[Rule]| {
                    rules.iter().any(|wider| {
                        *wider == Rule { actions: wider.actions, ..rule.clone() }
                            && rule.actions.iter().all(|action| wider.actions.contains(action))
                    })
                };
                // Another broker group may have permissions that this one lacks.
                let may_restrict =
                    if new.is_empty() { old.is_empty() } else { new.iter().any(|rule| !rule.allows) };
                may_restrict || old.iter().any(|rule| rule.allows && !is_in(rule, new))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AclKey, Actions, Directory, UserUpdate};

    #[test]
    fn newest_part_of_each_name_gives_the_same_rules_however_often_it_is_applied() {
        let topic = ResourcePattern::parse("Topic:T").unwrap();
        let rule = |actions: &str, allows| Rule {
            allows,
            ..Rule::allowing(topic.clone(), Actions::parse(actions.split(',')).unwrap())
        };
        let mut parts =
            vec![UserPart::Rules(topic.clone(), Vec::new()), UserPart::NoPermissions(topic.clone())];
        for actions in ["Pub", "Sub", "Pub,Sub", "All"] {
            parts.extend(
                [true, false].map(|allows| UserPart::AddedRules(topic.clone(), vec![rule(actions, allows)])),
            );
        }
        let key = AclKey::new(&[b'k'; 16]).unwrap();
        let values = UserUpdate { secret: Some("secret"), ..UserUpdate::default() };
        let blank =
            Editor { directory: &Directory::default(), key: &key, salt: 0 }.updated_or_new("ann", values);
        let first = Editor::with_rules(blank.unwrap(), vec![rule("Get,Sub", false)]);
        for digits in 0..parts.len().pow(4) {
            let changes = [0, 1, 2, 3].map(|at| parts[digits / parts.len().pow(at) % parts.len()].clone());
            let mut stored: Vec<UserPart> = Vec::new();
            for part in &changes {
                stored.retain(|older| older.name() != part.name());
                stored.push(part.clone());
            }
            for seen in 0..=changes.len() {
                let caught_up = first.with_parts(&changes[..seen]).with_parts(&stored);
                assert_eq!(caught_up, first.with_parts(&changes), "{seen} of {changes:?}");
            }
        }
    }
}
