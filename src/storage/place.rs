//! The URL of a backup or an archive. Nothing here touches it, as a mount may hang.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use super::vendor::VendorHost;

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

    /// The error says what was expected.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let place = if Self::is_url(text) {
            Self::of_url(text)
        } else {
            normalized(text.as_ref()).map(Self::Directory)
        };
        place.ok_or("a directory, s3://BUCKET/PREFIX, or the https:// address of a bucket with a prefix")
    }

    fn of_url(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (host, path) = first_step(rest);
        let in_host = VendorHost::parse(host).and_then(|vendor| Some((vendor.bucket?, vendor.service)));
        let endpoint = |service: &str| Some(format!("{scheme}://{service}"));
        let (bucket, prefix) = match (scheme, in_host) {
            ("s3", _) => {
                (BucketName { name: host.to_owned(), endpoint: None, url: format!("s3://{host}") }, path)
            }
            // A login in the URL would appear in the log and in the metrics.
            ("http" | "https", _) if host.is_empty() || url.contains(['@', '?', '#']) => return None,
            ("http" | "https", Some((name, service))) => {
                let url = format!("{scheme}://{host}");
                (BucketName { name: name.to_owned(), endpoint: endpoint(service), url }, path)
            }
            ("http" | "https", None) => {
                let (name, prefix) = first_step(path);
                let url = format!("{scheme}://{host}/{name}");
                (BucketName { name: name.to_owned(), endpoint: endpoint(host), url }, prefix)
            }
            _ => return None,
        };
        let prefix = object_store::path::Path::parse(prefix).ok()?;
        let is_name = bucket.name.starts_with(|c: char| c != '.')
            && bucket.name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_name.then_some(Self::Bucket { bucket, prefix })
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
