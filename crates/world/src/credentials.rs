//! The name and the secret with which a program proves who it is.

use std::fmt;

/// An account's name and secret, which RocketMQ calls access key and secret key.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
}

impl Credentials {
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self { access_key: access_key.into(), secret_key: secret_key.into() }
    }

    /// Parses a token, which has the form `NAME:SECRET`.
    pub fn from_token(token: &str) -> Option<Self> {
        let (access_key, secret_key) = token.split_once(':')?;
        (!access_key.is_empty() && !secret_key.is_empty()).then(|| Self::new(access_key, secret_key))
    }

    pub fn to_token(&self) -> String {
        format!("{}:{}", self.access_key, self.secret_key)
    }
}

/// Leaves out the secret, so that it cannot reach a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}
