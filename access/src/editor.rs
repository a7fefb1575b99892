//! Checks an operator's request on the leader, and turns it into an edit of the directory. Secrets are encrypted here, before they
//! are proposed.

use crate::directory::{Directory, Edit, User};
use crate::key::AclKey;
use crate::rule::{ResourcePattern, Rule, Rules};
use crate::{HIDDEN_SECRET, quoted};

const USERS_MAX: usize = 10_000;
/// Limits the rules of all users together, so that the directory fits into one frame.
const RULES_MAX: usize = 200_000;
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
            return Err(format!("a group can have {USERS_MAX} users with {RULES_MAX} rules in all: delete unused ones, or use prefixes").into());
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

    pub fn put_rules(&self, name: &str, rules: Vec<Rule>) -> Result<Edit, EditError> {
        let mut user = self.existing(name)?;
        user.rules.put(rules);
        self.put(user)
    }

    /// Deletes a user's default or other rules for one resource, or all of its rules.
    pub fn delete_rules(
        &self,
        name: &str,
        resource: Option<&ResourcePattern>,
        is_default: bool,
    ) -> Result<Edit, EditError> {
        let mut user = self.existing(name)?;
        user.rules.remove(|rule| {
            resource.is_none_or(|resource| rule.resource == *resource && rule.is_default == is_default)
        });
        Ok(Edit::PutUser(user))
    }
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
        return Err(format!("{HIDDEN_SECRET} only stands for a hidden secret: give the real one"));
    }
    if secret.is_empty() || secret.len() > SECRET_BYTES_MAX || secret.contains(char::is_control) {
        return Err(format!("a secret needs 1 to {SECRET_BYTES_MAX} bytes without control characters"));
    }
    Ok(())
}
