//! Checks the variables `AWS_...` before anything connects. The library skips an incomplete login, and in the
//! end uses the role of the instance, which may have other rights than the operator has meant to use.

use anyhow::{Context, bail, ensure};

/// The variables of each kind of login, in the order in which the library tries the kinds.
const LOGINS: [&[&str]; 5] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
    &["AWS_METADATA_ENDPOINT"],
];

fn endpoint_of(variable: impl Fn(&str) -> Option<String>) -> String {
    variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT")).unwrap_or_default()
}

/// Other logins than keys ask further servers, which may use TLS.
pub(super) fn uses_only_plain_text(variable: impl Fn(&str) -> Option<String>) -> bool {
    endpoint_of(&variable).starts_with("http://") && variable("AWS_ACCESS_KEY_ID").is_some()
}

/// Fails unless the first login that has any variable is complete, and plain text is used only on request.
pub(super) fn check_bucket_settings(variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<()> {
    let login = LOGINS.iter().find(|names| names.iter().any(|name| variable(name).is_some())).context(
        "there is no login for the bucket: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
         and AWS_ENDPOINT for a service other than Amazon's",
    )?;
    let is_missing = |name: &&&str| variable(name).is_none_or(|value| value.trim().is_empty());
    if let Some(missing) = login.iter().find(is_missing) {
        let all = login.join(" and ");
        bail!("the login for the bucket lacks {missing}: set it, or unset {all} to use another login");
    }
    let endpoint = endpoint_of(&variable);
    ensure!(
        !endpoint.starts_with("http://") || variable("AWS_ALLOW_HTTP").is_some_and(|value| value != "false"),
        "{endpoint} does not encrypt the messages: use https, or set AWS_ALLOW_HTTP=true"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    /// Checks assignments such as `ROLE_ARN=x`, and returns the error.
    fn error_of(assignments: &str) -> Option<String> {
        let variable = |name: &str| {
            assert!(name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>().is_ok(), "{name}");
            let mut given = assignments.split(' ').filter_map(|assignment| assignment.split_once('='));
            given.find(|(own, _)| name == format!("AWS_{own}")).map(|(_, value)| value.to_owned())
        };
        check_bucket_settings(variable).err().map(|error| error.to_string())
    }

    #[test]
    fn incomplete_settings_are_refused_with_the_missing_variable() {
        for (assignments, expected) in [
            ("", "there is no login"),
            ("ACCESS_KEY_ID=x", "lacks AWS_SECRET_ACCESS_KEY"),
            ("ACCESS_KEY_ID= SECRET_ACCESS_KEY=x", "lacks AWS_ACCESS_KEY_ID"),
            ("WEB_IDENTITY_TOKEN_FILE=x", "lacks AWS_ROLE_ARN"),
            ("ROLE_ARN=x METADATA_ENDPOINT=x", "lacks AWS_WEB_IDENTITY_TOKEN_FILE"),
            ("CONTAINER_CREDENTIALS_FULL_URI=x", "lacks AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
            ("CONTAINER_AUTHORIZATION_TOKEN_FILE=x", "lacks AWS_CONTAINER_CREDENTIALS_FULL_URI"),
            ("CONTAINER_CREDENTIALS_RELATIVE_URI=", "lacks AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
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
