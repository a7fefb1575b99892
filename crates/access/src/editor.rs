//! Checks an operator's request on the leader, and turns it into an edit of the directory. Secrets are encrypted here, before they
//! are proposed.

use crate::directory::{Directory, Edit, User};
use crate::key::AclKey;
use crate::rule::{Action, Actions, Rule, Rules};
use crate::{HIDDEN_SECRET, quoted};

/// A broker group has at most this many users.
pub const USERS_MAX: usize = 10_000;
/// Limits the rules of all users together, so that the directory fits into one frame.
pub const RULES_MAX: usize = 200_000;
const NAME_BYTES_MAX: usize = 128;
const SECRET_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    #[error("there is no user {}", quoted(.0))]
    NoUser(String),
    #[error("the user {0} exists already: update it, or choose another name")]
    UserExists(String),
    #[error("{0}")]
    Invalid(String),
}

impl From<String> for EditError {
    fn from(reason: String) -> Self {
        Self::Invalid(reason)
    }
}

/// New values for a user. `None` keeps the present value.
#[derive(Clone, Copy, Default)]
pub struct UserUpdate<'a> {
    pub secret: Option<&'a str>,
    pub is_super: Option<bool>,
    pub is_enabled: Option<bool>,
}

/// Makes edits for the present state of a directory.
pub struct Editor<'a> {
    pub directory: &'a Directory,
    pub key: &'a AclKey,
    /// A random number, by which a secret that is set again looks different.
    pub salt: u64,
}

impl Editor<'_> {
    /// Returns a copy of a user, to be changed and then [put](Self::put).
    pub fn existing(&self, name: &str) -> Result<User, EditError> {
        self.directory
            .user(name)
            .map(|user| User::clone(user))
            .ok_or_else(|| EditError::NoUser(name.to_owned()))
    }

    /// Returns an updated copy of a user, or a new user without any rights.
    pub fn updated_or_new(&self, name: &str, update: UserUpdate<'_>) -> Result<User, EditError> {
        check_user_name(name)?;
        update.secret.map(check_secret).transpose()?;
        let old = self.directory.user(name);
        // An unchanged secret keeps its encryption, as a new one ends the user's connections and logins.
        let is_unchanged = |secret| old.is_some_and(|old| self.key.open(name, &old.secret) == Some(secret));
        let secret = update
            .secret
            .filter(|secret| !is_unchanged(secret))
            .map(|secret| self.key.seal(name, secret, self.salt));
        let user = match (old, secret) {
            (Some(old), secret) => {
                User { secret: secret.unwrap_or_else(|| old.secret.clone()), ..User::clone(old) }
            }
            (None, None) => return Err(format!("the new user {name} needs a secret").into()),
            (None, Some(secret)) => User {
                name: name.to_owned(),
                secret,
                is_super: false,
                is_enabled: true,
                trusted_addresses: Vec::new(),
                rules: Rules::default(),
                limits: Default::default(),
            },
        };
        let (is_super, is_enabled) =
            (update.is_super.unwrap_or(user.is_super), update.is_enabled.unwrap_or(user.is_enabled));
        Ok(User { is_super, is_enabled, ..user })
    }

    /// Returns the edit that stores a user, unless that exceeds a limit.
    pub fn put(&self, user: User) -> Result<Edit, EditError> {
        let others = self.directory.users().filter(|other| other.name != user.name);
        let (users, rules) = others
            .chain([&user])
            .fold((0, 0), |(users, rules), user| (users + 1, rules + user.rules.as_slice().len()));
        if users > USERS_MAX || rules > RULES_MAX {
            return Err(format!(
                "cannot save the change, because a broker group can have {USERS_MAX} users with \
                 {RULES_MAX} rules at most: delete unused users and rules, or use name prefixes in rules"
            )
            .into());
        }
        Ok(Edit::PutUser(user))
    }

    /// Creates a user. It is no error if the user exists with these values, so that the request can be repeated.
    pub fn create_user(&self, name: &str, values: UserUpdate<'_>) -> Result<Edit, EditError> {
        let user = self.updated_or_new(name, values)?;
        if self.directory.user(name).is_some_and(|old| **old != user) {
            return Err(EditError::UserExists(name.to_owned()));
        }
        self.put(user)
    }

    pub fn update_user(&self, name: &str, update: UserUpdate<'_>) -> Result<Edit, EditError> {
        self.existing(name)?;
        self.put(self.updated_or_new(name, update)?)
    }

    pub fn delete_user(&self, name: &str) -> Result<Edit, EditError> {
        Ok(Edit::DeleteUser(self.existing(name)?.name))
    }

    /// Returns the user with further rules. They replace the earlier permissions for their resources.
    /// A denial stays for the actions that they do not name, so no right arises that nobody has asked for.
    pub fn with_rules(mut user: User, rules: Vec<Rule>) -> User {
        let mut added = Rules::default();
        added.put(rules);
        let kept = user.rules.as_slice().iter().filter(|old| !old.allows).filter_map(|old| {
            let successors = rules_like(old, &added);
            let actions = actions_where(old, |action| {
                let mut named = successors.iter().filter(|new| new.actions.contains(action));
                !named.any(|new| has_sources_of(new, old))
            });
            actions.filter(|_| !successors.is_empty()).map(|actions| Rule { actions, ..old.clone() })
        });
        let rules = added.as_slice().iter().cloned().chain(kept).collect();
        user.rules.put(rules);
        user
    }

    /// Returns a sentence for each denial and each limit to addresses that an edit takes from a user.
    /// Operators are told of them, because the request need not name the rights that the user gains.
    pub fn lifted_restrictions(&self, edit: &Edit) -> Vec<String> {
        let Edit::PutUser(user) = edit else { return Vec::new() };
        let describe = |old: &Rule| {
            let successors = rules_like(old, &user.rules);
            let lifted = actions_where(old, |action| {
                let is_alike = |rule: &&Rule| rule.allows == old.allows && rule.actions.contains(action);
                let mut alike = successors.iter().filter(is_alike);
                match old.allows {
                    true => !successors.contains(old) && alike.any(|new| !has_sources_of(old, new)),
                    false => !alike.any(|new| has_sources_of(new, old)),
                }
            })?;
            let right = format!("{}={}", old.resource, lifted.names().join(","));
            let sources = old.sources.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let restriction = match old.allows {
                true => format!("limited to {sources} for {right}"),
                false if sources.is_empty() => format!("denied {right}"),
                false => format!("denied {right} from {sources}"),
            };
            Some(format!("The user {} is no longer {restriction}.", user.name))
        };
        let earlier = self.directory.user(&user.name).into_iter().flat_map(|old| old.rules.as_slice());
        earlier.filter_map(describe).collect()
    }
}

/// Returns the rules that have the resource and the policy type of `rule`.
fn rules_like<'a>(rule: &Rule, rules: &'a Rules) -> &'a [Rule] {
    let order = |other: &Rule| (&other.resource, other.is_default).cmp(&(&rule.resource, rule.is_default));
    let rules = rules.as_slice();
    let start = rules.partition_point(|other| order(other).is_lt());
    &rules[start..rules.partition_point(|other| order(other).is_le())]
}

/// Returns those actions of a rule that meet a condition, unless there are none.
fn actions_where(rule: &Rule, condition: impl Fn(Action) -> bool) -> Option<Actions> {
    let actions: Vec<_> = rule.actions.iter().filter(|action| condition(*action)).collect();
    (!actions.is_empty()).then(|| Actions::of(&actions))
}

/// Returns true if `rule` applies to all addresses, or names every pattern that `other` is limited to.
fn has_sources_of(rule: &Rule, other: &Rule) -> bool {
    rule.sources.is_empty()
        || (!other.sources.is_empty() && other.sources.iter().all(|source| rule.sources.contains(source)))
}

/// # Errors
/// The name could be mistaken for something else in a token, a path or a log.
pub fn check_user_name(name: &str) -> Result<(), String> {
    let is_legal = |c: char| c.is_alphanumeric() || "_-.@+=".contains(c);
    let begins_well = name.starts_with(|c: char| c.is_alphanumeric() || c == '_');
    if begins_well && name.len() <= NAME_BYTES_MAX && name.chars().all(is_legal) {
        return Ok(());
    }
    Err(format!(
        "{} cannot be a user's name: use up to {NAME_BYTES_MAX} letters, digits and _ - . @ + =, and begin with a letter or digit",
        quoted(name)
    ))
}

/// # Errors
/// The secret cannot be used. The error does not contain it.
pub fn check_secret(secret: &str) -> Result<(), String> {
    if secret == HIDDEN_SECRET {
        return Err(format!(
            "{HIDDEN_SECRET} is only a placeholder for a hidden secret: give the real secret"
        ));
    }
    if secret.is_empty() || secret.len() > SECRET_BYTES_MAX || secret.contains(char::is_control) {
        return Err(format!(
            "a secret needs 1 to {SECRET_BYTES_MAX} bytes, and must not contain control characters"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AddressPattern, DirectoryChange, Resource, ResourceKind, ResourcePattern};

    fn rules_for_one_topic() -> Vec<Rule> {
        let mut rules = Vec::new();
        for resource in ["Topic:*", "Topic:B"] {
            for actions in ["Pub", "Sub", "All"] {
                for sources in ["", "10.0.0.1", "10.0.0.2"] {
                    rules.extend([true, false].map(|allows| Rule {
                        resource: ResourcePattern::parse(resource).unwrap(),
                        actions: Actions::parse([actions]).unwrap(),
                        sources: AddressPattern::parse_list(sources).unwrap(),
                        allows,
                        is_default: false,
                    }));
                }
            }
        }
        rules
    }

    fn gained_actions(old: &User, new: &User) -> Vec<Action> {
        let topic = Resource { kind: ResourceKind::Topic, name: "B" };
        let is_gained = |action: &Action| {
            let may =
                |user: &User, host| user.rules.allow(topic, Actions::of(&[*action]), [10, 0, 0, host].into());
            (1..=3).any(|host| may(new, host) && !may(old, host))
        };
        Actions::ALL.iter().filter(is_gained).collect()
    }

    #[test]
    fn added_rule_gives_no_right_that_it_does_not_name_and_lifted_denials_are_reported() {
        let key = AclKey::new(&[b'k'; 16]).unwrap();
        let everything = Rule::allowing(ResourcePattern::parse("*").unwrap(), Actions::ALL);
        for first in rules_for_one_topic() {
            let mut directory = Directory::default();
            let values = UserUpdate { secret: Some("secret"), ..UserUpdate::default() };
            let blank = Editor { directory: &directory, key: &key, salt: 0 }.updated_or_new("ann", values);
            let old = Editor::with_rules(blank.unwrap(), vec![everything.clone(), first.clone()]);
            directory.apply(DirectoryChange {
                base_version: 0,
                now_ms: 0,
                edits: vec![Edit::PutUser(old.clone())],
            });
            let editor = Editor { directory: &directory, key: &key, salt: 0 };
            for second in rules_for_one_topic() {
                let new = Editor::with_rules(old.clone(), vec![second.clone()]);
                assert_eq!(Editor::with_rules(new.clone(), vec![second.clone()]), new);
                let gained = gained_actions(&old, &new);
                let is_named = |action: &Action| second.allows && second.actions.contains(*action);
                assert!(gained.iter().all(is_named), "{first:?} {second:?}");
                let lifted = editor.lifted_restrictions(&Edit::PutUser(new));
                if !second.allows || first.resource != second.resource {
                    assert!(lifted.is_empty(), "{lifted:?}");
                } else if !gained.is_empty() {
                    assert_eq!(lifted.len(), 1, "{first:?} {second:?}");
                }
            }
        }
    }
}
