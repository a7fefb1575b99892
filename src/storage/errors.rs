//! Turns the errors of a store into a cause and a remedy. The body of an answer is never repeated, as it may
//! have the access key or a token. The library keeps the types of its causes private, so their texts decide.

use std::error::Error;
use std::io::{self, ErrorKind};

use raftmq_api::text::one_line;
use raftmq_broker::archive::BucketError::{self, Missing, Refused, Unreachable};

use super::bucket_address::STYLE_VARIABLE;

const CODE_BYTES_MAX: usize = 64;
const CAUSE_CHARS_MAX: usize = 160;
const TOO_SHORT: &str = "the file is too short";
const NO_FILE: &str = "there is no such file";
const ENDPOINT_REMEDY: &str = "check the URL, or AWS_ENDPOINT and AWS_REGION";
const LOGIN_REMEDY: &str = "check the login, usually in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
const RIGHTS_REMEDY: &str =
    "check the login, and give it permission to get, put, list and delete objects below this prefix";
const OUTAGE_REMEDY: &str = "check the store, the network, and the URL or AWS_ENDPOINT";
const REGION_REMEDY: &str =
    "the bucket is in another region: name that region in the URL, or in AWS_ENDPOINT and AWS_REGION";
const FROZEN_CODE: &str = "InvalidObjectState";
/// The error codes of Amazon S3, Alibaba OSS, Tencent COS, Cloudflare R2, Google Cloud Storage and MinIO that only an operator
/// can mend, each with its cause and remedy.
const REFUSALS: [(&[&str], &str); 10] = [
    (
        &["NoSuchBucket", "InvalidBucketName"],
        "create the bucket, or correct its name; on COS, the name ends with -APPID",
    ),
    (&["RequestTimeTooSkewed"], "set this host's clock"),
    (&[FROZEN_CODE], "move the object to a storage class with instant reads"),
    (
        &[
            "InvalidAccessKeyId",
            "SignatureDoesNotMatch",
            "ExpiredToken",
            "InvalidToken",
            "InvalidSecurity",
            "InvalidSecurityToken",
            "SecurityTokenExpired",
        ],
        LOGIN_REMEDY,
    ),
    (
        &["PathStyleDomainForbidden", "SecondLevelDomainForbidden"],
        "the store needs virtual-hosted addressing, with the bucket's name in the host name: use the \
         service's own host name, or set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true",
    ),
    (
        &[
            "AuthorizationHeaderMalformed",
            "IllegalLocationConstraintException",
            "InvalidRegion",
            "InvalidRegionName",
        ],
        REGION_REMEDY,
    ),
    (
        &[
            "AccountProblem",
            "AllAccessDisabled",
            "NotEntitled",
            "UnavailableForLegalReasons",
            "UserDisable",
            "UserProjectAccountProblem",
        ],
        "the account is suspended or has unpaid bills: look at the vendor's console",
    ),
    (
        &["FileImmutable", "ObjectLockedByBucketPolicy", "RetentionPolicyNotMet"],
        "a retention rule of the bucket forbids replacing and deleting files: leave this prefix out of the rule",
    ),
    (
        &["KMS", "KmsServiceNotEnabled"],
        "the bucket's encryption key cannot be used: enable the key, and give the login permission to use \
         the key",
    ),
    (
        &["QuotaExceeded", "XMinioAdminBucketQuotaExceeded"],
        "the bucket has reached its quota: raise the quota",
    ),
];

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
            format!(
                "{error}: make the node's user the owner of the directory, and add the directory to \
                 systemd's ReadWritePaths"
            ),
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

pub(super) fn too_short() -> Diagnosis {
    (Missing, TOO_SHORT.to_owned())
}

/// The refusal of a request by a store.
struct Answer {
    /// An answer without a status is an error in the body of a success.
    status: Option<u16>,
    code: String,
    text: String,
}

impl Answer {
    /// Returns `None` if the store has not answered.
    fn of(error: &object_store::Error) -> Option<Self> {
        let cause = root_cause(error).to_string();
        let (_, text) = cause.split_once("Server returned ")?;
        let status = text.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse().ok());
        let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
        let code = code.chars().take(CODE_BYTES_MAX).take_while(char::is_ascii_alphanumeric).collect();
        Some(Self { status, code, text: text.to_owned() })
    }

    /// Amazon S3 uses a general code for this, so the request is worth another attempt whatever the text says.
    fn may_ask_for_checksum(&self) -> bool {
        self.status == Some(400) && ["InvalidRequest", "MissingContentMD5"].contains(&self.code.as_str())
    }
}

pub(super) fn asks_for_checksum(error: &object_store::Error) -> bool {
    Answer::of(error).is_some_and(|answer| answer.may_ask_for_checksum())
}

pub(super) fn is_frozen(error: &object_store::Error) -> bool {
    Answer::of(error).is_some_and(|answer| answer.code == FROZEN_CODE)
}

/// Returns true if the store limits the rate of requests, or reports a failure that usually passes.
pub(super) fn is_busy(error: &object_store::Error) -> bool {
    Answer::of(error).is_some_and(|answer| matches!(answer.status, Some(429 | 500 | 502..=504)))
}

pub(super) fn has_ignored_range(error: &object_store::Error) -> bool {
    root_cause(error).to_string().contains("non-partial response")
}

fn of_silence(error: &object_store::Error) -> Diagnosis {
    let cause: String = one_line(root_cause(error).to_string()).chars().take(CAUSE_CHARS_MAX).collect();
    if cause.contains("invalid peer certificate") {
        (
            Refused,
            format!(
                "{cause}: check the URL or AWS_ENDPOINT, or name the store's certificate authority in \
             SSL_CERT_FILE"
            ),
        )
    } else if cause.contains("InvalidContentType") {
        (
            Refused,
            "the store has no TLS on this port: use another port, or http:// with AWS_ALLOW_HTTP=true"
                .to_owned(),
        )
    } else if cause.contains("failed to lookup address") && std::env::var_os(STYLE_VARIABLE).is_some() {
        (
            Unreachable,
            format!("{cause}: check the host name, and check whether the store needs {STYLE_VARIABLE}"),
        )
    } else if cause.contains("redirect") {
        (Refused, REGION_REMEDY.to_owned())
    } else {
        (Unreachable, format!("{cause}: {OUTAGE_REMEDY}"))
    }
}

pub(super) fn of_bucket(error: &object_store::Error) -> Diagnosis {
    let Some(answer) = Answer::of(error) else { return of_silence(error) };
    let code = answer.code.as_str();
    let summary = format!("the store answers {} {code}", answer.status.unwrap_or(200));
    let with = |remedy: &str| format!("{}: {remedy}", summary.trim_end());
    if let Some((_, remedy)) = REFUSALS.iter().find(|(codes, _)| codes.contains(&code)) {
        return (Refused, with(remedy));
    }
    // The server of a login may answer 404 as well.
    let is_of_file = matches!(error, object_store::Error::NotFound { .. });
    match (answer.status, code) {
        (Some(404), "NoSuchKey" | "") if is_of_file => (Missing, NO_FILE.to_owned()),
        (Some(416), _) => too_short(),
        // OSS reports a wrong region as a lack of rights.
        (Some(403), _) if answer.text.contains("specified endpoint") => (Refused, with(REGION_REMEDY)),
        (Some(401), _) => (Refused, with(LOGIN_REMEDY)),
        (Some(403), _) => (Refused, with(RIGHTS_REMEDY)),
        _ if answer.may_ask_for_checksum() && answer.text.contains("MD5") => (
            Refused,
            with("the bucket requires a checksum with each upload, and must accept SHA-256 checksums"),
        ),
        (Some(507), _) => (Unreachable, with("the store is full: free some of its space")),
        (Some(429), _) | (_, "SlowDown") => {
            (Unreachable, with("the store limits the rate of requests: raise that limit if this goes on"))
        }
        (None | Some(408 | 409 | 500..), _) | (_, "RequestTimeout" | "NoSuchUpload") => {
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
            (403, "SecondLevelDomainForbidden", "Refused", "virtual-hosted"),
            (403, "PathStyleDomainForbidden", "Refused", "virtual-hosted"),
            (400, "AuthorizationHeaderMalformed", "Refused", REGION_REMEDY),
            (
                403,
                "AccessDenied</Code>must be addressed using the specified endpoint",
                "Refused",
                REGION_REMEDY,
            ),
            (403, "UserDisable", "Refused", "unpaid bills"),
            (409, "FileImmutable", "Refused", "retention rule"),
            (400, "KMS.DisabledException", "Refused", "encryption key"),
            (400, "MissingContentMD5", "Refused", "checksum"),
            (507, "XMinioStorageFull", "Unreachable", "is full"),
        ] {
            let text = format!("Server returned non-2xx status code: {status} -: <Code>{code}</Code>secret");
            let error = object_store::Error::NotFound { path: String::new(), source: text.into() };
            let (variant, text) = of_bucket(&error);
            let text = format!("{:?}", variant(text));
            assert!(text.starts_with(kind) && text.contains(expected) && !text.contains("secret"), "{text}");
        }
    }
}
