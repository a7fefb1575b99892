//! Checks the variables `AWS_...` before anything connects. The library skips an incomplete login, and in the
//! end uses the role of the instance, which may have other rights than the operator has meant to use.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{ClientConfigKey, RetryConfig};

use super::bucket_address::{BucketAddress, STYLE_VARIABLE, parse_switch};
use super::files::Files;
use super::place::BucketName;

/// The time limit for one attempt of a request. It lets a part of the log pass at 1 Mbit/s.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(200);
/// The library repeats a request only within this time from the start of its first attempt. So this has to be longer than the
/// slowest attempt, or a slow upload would never be repeated.
const RETRY_TIME_MAX: Duration = REQUEST_TIME_MAX.saturating_add(Duration::from_secs(30));

/// The variables of each kind of login, in the order in which the library tries the kinds.
const LOGINS: [&[&str]; 5] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    &["AWS_METADATA_ENDPOINT"],
];

/// Tells when a signature covers the body of a request, which takes a pass of SHA-256 over it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyHash {
    Always,
    WithoutTls,
}

/// Connects to a bucket with the settings in the variables `AWS_...`.
pub(super) fn open_bucket(
    bucket: &BucketName,
    retries_max: usize,
    hash: BodyHash,
) -> anyhow::Result<Arc<Files>> {
    let mut builder = AmazonS3Builder::from_env();
    let given = builder.clone();
    let variable = |name: &str| match name {
        // The library does not tell `false` from a missing value.
        STYLE_VARIABLE => std::env::var(name).ok(),
        _ => given.get_config_value(&name.to_ascii_lowercase().parse().ok()?),
    };
    let address = check_bucket_settings(bucket, variable)?;
    raftmq_tls::install_default_provider();
    let is_plain_text = address.is_plain_text();
    if hash == BodyHash::WithoutTls && !is_plain_text && std::env::var_os("AWS_UNSIGNED_PAYLOAD").is_none() {
        builder = builder.with_unsigned_payload(true);
    }
    // The client would refuse to start on a system without certificates of authorities. Other logins than keys ask further
    // servers, which may use TLS.
    if is_plain_text && variable("AWS_ACCESS_KEY_ID").is_some() {
        builder =
            builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
    }
    if let Some(url) = address.url {
        // With this style, the library adds nothing to the URL.
        builder =
            builder.with_config(AmazonS3ConfigKey::S3Endpoint, url).with_virtual_hosted_style_request(true);
    }
    let builder = builder
        .with_bucket_name(&bucket.name)
        .with_region(address.region)
        .with_config(
            AmazonS3ConfigKey::Client(ClientConfigKey::Timeout),
            format!("{}s", REQUEST_TIME_MAX.as_secs()),
        )
        // Some services lack the request that deletes several files.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig {
            max_retries: retries_max,
            retry_timeout: RETRY_TIME_MAX,
            ..RetryConfig::default()
        });
    Files::of_bucket(builder).context("use the variables AWS_... and the package ca-certificates")
}

/// Fails unless the first login that has any variable is complete, and plain text is used only on request.
fn check_bucket_settings(
    bucket: &BucketName,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<BucketAddress> {
    let login = LOGINS.iter().find(|names| names.iter().any(|name| variable(name).is_some())).context(
        "there is no login for the bucket: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, even if the \
         service is not Amazon's",
    )?;
    let is_missing = |name: &&&str| variable(name).is_none_or(|value| value.trim().is_empty());
    if let Some(missing) = login.iter().find(is_missing) {
        let all = login.join(" and ");
        bail!(
            "the login for the bucket is incomplete, because {missing} is missing: set that variable. To \
             log in to the bucket in another way, unset {all}"
        );
    }
    // The library panics at the first request if a value does not fit into a header.
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"] {
        let is_word = variable(name).is_none_or(|value| value.bytes().all(|byte| byte.is_ascii_graphic()));
        ensure!(is_word, "{name} has a space, a line break or a non-ASCII character: remove that character");
    }
    let address = BucketAddress::of(bucket, &variable)?;
    ensure!(
        !address.is_plain_text()
            || variable("AWS_ALLOW_HTTP").and_then(|value| parse_switch(&value)) == Some(true),
        "an address with http:// does not encrypt the messages: use https, or set AWS_ALLOW_HTTP=true"
    );
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::place::Place;

    /// Checks assignments such as `ROLE_ARN=x`, and returns the error.
    fn error_of(assignments: &str) -> Option<String> {
        let variable = |name: &str| {
            assert!(name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().is_ok(), "{name}");
            let mut given = assignments.split(' ').filter_map(|assignment| assignment.split_once('='));
            given.find(|(own, _)| name == format!("AWS_{own}")).map(|(_, value)| value.to_owned())
        };
        let Ok(Place::Bucket { bucket, .. }) = Place::parse("s3://bucket") else { panic!() };
        check_bucket_settings(&bucket, variable).err().map(|error| error.to_string())
    }

    #[test]
    fn incomplete_settings_are_refused_with_the_missing_variable() {
        for (assignments, expected) in [
            ("", "there is no login"),
            ("ACCESS_KEY_ID=x\n SECRET_ACCESS_KEY=x", "AWS_ACCESS_KEY_ID has a space"),
            ("ACCESS_KEY_ID=x SECRET_ACCESS_KEY=x ENDPOINT=minio:9000", "AWS_ENDPOINT is not a URL"),
            ("ACCESS_KEY_ID=x", "AWS_SECRET_ACCESS_KEY is missing"),
            ("ACCESS_KEY_ID= SECRET_ACCESS_KEY=x", "AWS_ACCESS_KEY_ID is missing"),
            ("WEB_IDENTITY_TOKEN_FILE=x", "AWS_ROLE_ARN is missing"),
            ("ROLE_ARN=x METADATA_ENDPOINT=x", "AWS_WEB_IDENTITY_TOKEN_FILE is missing"),
            ("CONTAINER_CREDENTIALS_FULL_URI=x", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE is missing"),
            ("CONTAINER_AUTHORIZATION_TOKEN_FILE=x", "AWS_CONTAINER_CREDENTIALS_FULL_URI is missing"),
            ("CONTAINER_CREDENTIALS_RELATIVE_URI=", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is missing"),
            ("METADATA_ENDPOINT=x ENDPOINT=https://x ENDPOINT_URL_S3=http://x", "AWS_ALLOW_HTTP"),
        ] {
            let error = error_of(assignments).unwrap_or_default();
            assert!(error.contains(expected), "{assignments}: {error}");
        }
    }

    #[test]
    fn complete_login_is_accepted_whatever_later_ones_lack() {
        for assignments in [
            "ACCESS_KEY_ID=x SECRET_ACCESS_KEY=x ROLE_ARN=x",
            "WEB_IDENTITY_TOKEN_FILE=x ROLE_ARN=x",
            "CONTAINER_CREDENTIALS_RELATIVE_URI=x CONTAINER_CREDENTIALS_FULL_URI=x",
            "CONTAINER_CREDENTIALS_FULL_URI=x CONTAINER_AUTHORIZATION_TOKEN_FILE=x",
            "METADATA_ENDPOINT=x ENDPOINT=http://x ALLOW_HTTP=true",
        ] {
            assert_eq!(error_of(assignments), None, "{assignments}");
        }
    }
}
