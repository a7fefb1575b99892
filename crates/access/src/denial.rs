//! The reasons for which requests are denied.

/// The reason why a request is not served. Its text is the answer to the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The cause is only for the audit log: the caller must not learn whether a user exists.
    #[error("authentication failed: send a valid access key and signature")]
    Unauthenticated { cause: &'static str },
    #[error("the user {user} lacks the permission {need}")]
    Forbidden { user: String, need: String },
}
