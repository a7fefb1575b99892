//! The URL of a backup or an archive. Nothing here touches it, as a mount may hang.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use super::vendor::VendorHost;

const ANY_PLACE: &str = "a directory, s3://BUCKET/PREFIX, or https://HOST/BUCKET/PREFIX";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The path is absolute.
    Directory(PathBuf),
    Bucket {
        bucket: BucketName,
        prefix: object_store::path::Path,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BucketName {
    pub(super) name: String,
    /// The URL of the service. Without it, the variables `AWS_...` name the service.
    pub(super) endpoint: Option<String>,
    /// The URL of the bucket, as the user has written it.
    url: String,
}

impl Place {
    /// Returns true if `text` is not meant as a directory.
    pub(crate) fn is_url(text: &str) -> bool {
        text.contains("://") || text.starts_with("s3:")
    }

    /// Returns true if a relative path begins like the address of a store, so that the user has probably left out `https://`.
    pub(crate) fn lacks_scheme(path: &str) -> bool {
        let (first, _) = first_step(path);
        let has_port =
            first.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port >= 80));
        let is_host = first.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:[]".contains(&byte));
        VendorHost::parse(first).is_some() || has_port && is_host && path.contains('/')
    }

    /// Hides the parts of a text that may be a login, so that an error can repeat it.
    pub(crate) fn without_login(text: &str) -> String {
        let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
        let rest = rest.rsplit_once('@').map_or(rest.to_owned(), |(_, host)| format!("***@{host}"));
        let rest = rest.split_once('?').map_or(rest.clone(), |(path, _)| format!("{path}?***"));
        format!("{scheme}://{rest}")
    }

    /// The error says what was expected.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        if Self::is_url(text) {
            Self::of_url(text)
        } else {
            normalized(text.as_ref()).map(Self::Directory).ok_or(ANY_PLACE)
        }
    }

    fn of_url(url: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or(ANY_PLACE)?;
        let (host, path) = first_step(rest);
        let in_host = VendorHost::parse(host).and_then(|vendor| Some((vendor.bucket?, vendor.service)));
        let endpoint = |service: &str| Some(format!("{scheme}://{service}"));
        let (bucket, prefix) = match (scheme, in_host) {
            ("s3", _) => {
                (BucketName { name: host.to_owned(), endpoint: None, url: format!("s3://{host}") }, path)
            }
            // A login in the URL would appear in the log and in the metrics.
            ("http" | "https", _) if url.contains(['@', '?', '#']) => {
                return Err(
                    "an address without a login and without a query, as the keys belong in AWS_ACCESS_KEY_ID and \
                            AWS_SECRET_ACCESS_KEY",
                );
            }
            ("http" | "https", Some((name, service))) => {
                let url = format!("{scheme}://{host}");
                (BucketName { name: name.to_owned(), endpoint: endpoint(service), url }, path)
            }
            ("http" | "https", None) => {
                let (name, prefix) = first_step(path);
                if host.is_empty() || name.is_empty() {
                    return Err(
                        "an address that includes the bucket, such as https://HOST:PORT/BUCKET/PREFIX",
                    );
                }
                let url = format!("{scheme}://{host}/{name}");
                (BucketName { name: name.to_owned(), endpoint: endpoint(host), url }, prefix)
            }
            _ => return Err(ANY_PLACE),
        };
        let prefix = object_store::path::Path::parse(prefix)
            .map_err(|_| "a prefix without double slashes, and without . or .. as a folder")?;
        let is_name = bucket.name.starts_with(|c: char| c != '.')
            && bucket.name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_name.then_some(Self::Bucket { bucket, prefix }).ok_or(ANY_PLACE)
    }

    pub(crate) fn is_within(&self, dir: &Path) -> bool {
        matches!(self, Self::Directory(own) if normalized(dir).is_some_and(|dir| own.starts_with(dir)))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Bucket { bucket, prefix } => {
                f.write_str(format!("{}/{prefix}", bucket.url).trim_end_matches('/'))
            }
        }
    }
}

/// Splits a path at its first slash.
fn first_step(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

/// Returns an absolute path without `..`.
fn normalized(path: &Path) -> Option<PathBuf> {
    let mut normal = PathBuf::new();
    for component in std::path::absolute(path).ok()?.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    Some(normal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_address_gets_its_cause_and_is_repeated_without_a_login() {
        for (text, cause, shown) in [
            ("https://me:a/secret@host/bucket", "AWS_ACCESS_KEY_ID", "https://***@host/bucket"),
            ("https://host/bucket?Signature=secret", "without a query", "https://host/bucket?***"),
            ("http://host:9000/", "includes the bucket", "http://host:9000/"),
            ("http://host/bucket/a//", "double slashes", "http://host/bucket/a//"),
            ("ftp://host/bucket", ANY_PLACE, "ftp://host/bucket"),
        ] {
            assert!(Place::parse(text).unwrap_err().contains(cause), "{text}");
            assert_eq!(Place::without_login(text), shown);
        }
    }

    #[test]
    fn address_without_a_scheme_is_told_from_a_directory() {
        for path in ["127.0.0.1:9000/bucket", "minio:9000/bucket/a", "mq.oss-cn-beijing.aliyuncs.com"] {
            assert!(Place::lacks_scheme(path), "{path}");
        }
        for path in ["./minio:9000/bucket", "/minio:9000/a", "2026-12-31T10:30/a", "nightly.1", "copy:2026"] {
            assert!(!Place::lacks_scheme(path), "{path}");
        }
    }
}
