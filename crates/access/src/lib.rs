//! Access control: who a caller is, and what it may do. One model serves RocketMQ's ACL 1.0, its ACL 2.0 and the HTTP roles. This
//! crate knows no protocol.
//!
//! | module | content |
//! |---|---|
//! | `address` | patterns for the addresses of callers |
//! | `rule` | actions, resources, and the rules that allow or deny them |
//! | `key` | the cluster's key, which encrypts secrets and authenticates nodes |
//! | `directory` | users and trusted addresses, which a group replicates |
//! | `comparison` | the differences between the users of two broker groups |
//! | `user_part` | the values of a user that change independently |
//! | `editor` | checks an operator's request, and turns it into edits of the directory |
//! | `plain_acl` | the accounts of ACL 1.0 as users |
//! | `acl_file` | reads `plain_acl.yml` |
//! | `control`, `denial` | authenticates and authorizes requests |
//! | `grants` | the rights that an open connection relies on |
//! | `rate_limit` | requests and bytes per second |
//! | `audit` | the log of changes and denied requests |

mod acl_file;
mod address;
mod audit;
mod comparison;
mod control;
mod denial;
mod directory;
mod editor;
mod given_rules;
mod grants;
mod key;
mod plain_acl;
mod rate_limit;
mod rule;
#[cfg(test)]
mod tests;
mod user_part;

pub use acl_file::{LineReport, decode_text, read_acl_file};
pub use address::AddressPattern;
pub use audit::{AuditEntry, AuditLog, AuditSink, Outcome};
pub use control::{AccessControl, Need, Principal};
pub use denial::Denial;
pub use directory::{Directory, DirectoryChange, Edit, RateLimits, Role, User};
pub use editor::{EditError, Editor, RULES_MAX, USERS_MAX, UserUpdate, check_secret, check_user_name};
pub use given_rules::GivenRules;
pub use grants::Grants;
pub use key::{AclKey, SealedSecret};
pub use plain_acl::{PlainAccount, PlainAcl, PlainPermission};
pub use rule::{Action, Actions, Resource, ResourceKind, ResourcePattern, Rule, Rules};
pub use user_part::{UserField, UserPart};

/// A connection pauses this long after a failed authentication, which slows down the guessing of secrets.
pub const FAILED_AUTHENTICATION_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);
/// Stands for a secret in answers.
pub const HIDDEN_SECRET: &str = "******";

/// Quotes the start of a caller's text for an error, with control characters escaped.
fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(128).collect::<String>())
}
