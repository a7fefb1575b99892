//! Turns the errors of a store into a cause and a remedy. The body of an answer is never repeated, as it may
//! have the access key or a token. The library keeps the types of its causes private, so their texts decide.

use std::error::Error;
use std::io::{self, ErrorKind};

use raftmq_api::text::one_line;
use raftmq_broker::archive::BucketError::{self, Missing, Refused, Unreachable};

const CODE_BYTES_MAX: usize = 64;
const CAUSE_CHARS_MAX: usize = 160;
const TOO_SHORT: &str = "the file is too short";
const NO_FILE: &str = "there is no such file";
const ENDPOINT_REMEDY: &str = "check AWS_ENDPOINT and AWS_REGION";
const LOGIN_REMEDY: &str = "check the login in the variables AWS_...";
const RIGHTS_REMEDY: &str = "check the login, and let it get, put, list and delete below this prefix";
const OUTAGE_REMEDY: &str = "check the store, the network and AWS_ENDPOINT";

/// The variant of an error, and its text.
pub(super) type Diagnosis = (fn(String) -> BucketError, String);

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}

pub(super) fn of_file_system(error: &io::Error) -> Diagnosis {
    match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => {
            (Refused, "the directory is not there: create or mount it, or correct --archive".to_owned())
        }
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => (
            Refused,
            format!("{error}: give the directory to the node's user, and to systemd's ReadWritePaths"),
        ),
        _ => (Unreachable, format!("{error}: check the mount and its free space")),
    }
}

pub(super) fn of_directory(error: &object_store::Error) -> Diagnosis {
    let cause = root_cause(error);
    match cause.downcast_ref::<io::Error>() {
        _ if matches!(error, object_store::Error::NotFound { .. }) => (Missing, NO_FILE.to_owned()),
        Some(error) => of_file_system(error),
        None if cause.to_string().contains("Wanted range starting at") => (Missing, TOO_SHORT.to_owned()),
        None => (Unreachable, format!("{cause}: check the mount")),
    }
}

pub(super) fn of_bucket(error: &object_store::Error) -> Diagnosis {
    let cause = root_cause(error).to_string();
    let Some((_, answer)) = cause.split_once("Server returned ") else {
        let cause: String = one_line(&cause).chars().take(CAUSE_CHARS_MAX).collect();
        if cause.contains("invalid peer certificate") {
            return (Refused, format!("{cause}: check AWS_ENDPOINT, or name its authority in SSL_CERT_FILE"));
        } else if cause.contains("redirect") {
            return (Refused, format!("the bucket is elsewhere: {ENDPOINT_REMEDY}"));
        }
        return (Unreachable, format!("{cause}: {OUTAGE_REMEDY}"));
    };
    // An answer without a status is an error in the body of a success.
    let status = answer.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok());
    let code = answer.split_once("<Code>").map_or("", |(_, rest)| rest);
    let code: String = code.chars().take(CODE_BYTES_MAX).take_while(char::is_ascii_alphanumeric).collect();
    let summary = format!("the store answers {} {code}", status.unwrap_or(200));
    let with = |remedy: &str| format!("{}: {remedy}", summary.trim_end());
    // The server of a login may answer 404 as well.
    let is_of_file = matches!(error, object_store::Error::NotFound { .. });
    match (status, code.as_str()) {
        (_, "NoSuchBucket") => (Refused, with("create the bucket, or correct its name")),
        (Some(404), "NoSuchKey" | "") if is_of_file => (Missing, NO_FILE.to_owned()),
        (Some(416), _) => (Missing, TOO_SHORT.to_owned()),
        (_, "RequestTimeTooSkewed") => (Refused, with("set this host's clock")),
        (_, "InvalidObjectState") => (Refused, with("move the object to a storage class with instant reads")),
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken") => {
            (Refused, with(LOGIN_REMEDY))
        }
        (Some(401 | 403), _) => (Refused, with(RIGHTS_REMEDY)),
        (None | Some(408 | 409 | 429 | 500..), _) | (_, "RequestTimeout" | "NoSuchUpload") => {
            (Unreachable, with(OUTAGE_REMEDY))
        }
        _ => (Refused, with(ENDPOINT_REMEDY)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_get_a_kind_and_a_remedy_without_their_body() {
        for (status, code, kind, expected) in [
            (404, "NoSuchKey", "Missing", NO_FILE),
            (416, "InvalidRange", "Missing", TOO_SHORT),
            (404, "NoSuchBucket", "Refused", "create the bucket"),
            (403, "SignatureDoesNotMatch", "Refused", LOGIN_REMEDY),
            (403, "AccessDenied", "Refused", RIGHTS_REMEDY),
            (503, "SlowDown", "Unreachable", "503 SlowDown"),
        ] {
            let text = format!("Server returned non-2xx status code: {status} -: <Code>{code}</Code>secret");
            let error = object_store::Error::NotFound { path: String::new(), source: text.into() };
            let (variant, text) = of_bucket(&error);
            let text = format!("{:?}", variant(text));
            assert!(text.starts_with(kind) && text.contains(expected) && !text.contains("secret"), "{text}");
        }
    }
}
