//! The URL of a backup or an archive. Nothing here touches it, as a mount may hang.

use std::fmt;
use std::path::{Component, Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// The path is absolute.
    Directory(PathBuf),
    Bucket {
        bucket: String,
        prefix: object_store::path::Path,
    },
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
        place.ok_or("a directory or s3://BUCKET/PREFIX")
    }

    fn of_url(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("s3://")?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let prefix = object_store::path::Path::parse(prefix).ok()?;
        let is_name = bucket.starts_with(|c: char| c != '.')
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        is_name.then(|| Self::Bucket { bucket: bucket.to_owned(), prefix })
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
                f.write_str(format!("s3://{bucket}/{prefix}").trim_end_matches('/'))
            }
        }
    }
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
