//! Named clusters with their logins, in a file that only its owner can read.

#![expect(clippy::disallowed_methods, reason = "the file belongs to an operator, and to no node")]

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;
use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind};
use serde::{Deserialize, Serialize};

use crate::security::ClientLogin;
use crate::security::secret_file::write_private;

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Contexts {
    pub(crate) selected: Option<String>,
    pub(crate) contexts: BTreeMap<String, Context>,
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Context {
    pub(crate) addr: Vec<String>,
    pub(crate) namesrv: Option<String>,
    #[serde(flatten)]
    pub(crate) login: ClientLogin,
}

fn directory() -> Option<PathBuf> {
    let path = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    Some(path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")))?.join("raftmq"))
}

fn created_directory() -> anyhow::Result<PathBuf> {
    let dir = directory().context(
        "cannot find a directory for the file that stores the contexts: set HOME or XDG_CONFIG_HOME",
    )?;
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

impl Contexts {
    pub(crate) fn read() -> anyhow::Result<Self> {
        // After `sudo -u`, HOME may be a directory that this user cannot enter.
        let Some(dir) = directory().filter(|dir| dir.is_dir()) else { return Ok(Self::default()) };
        let path = dir.join("contexts.json");
        let remedy = || format!("read the contexts; correct or delete {}", path.display());
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            read => serde_json::from_str(&raftmq_access::decode_text(&read.with_context(remedy)?))
                .with_context(remedy),
        }
    }

    /// Keeps other commands from changing the contexts until the result is dropped.
    #[expect(clippy::disallowed_types, reason = "the file belongs to an operator, and to no node")]
    pub(crate) fn lock() -> anyhow::Result<impl Sized> {
        let dir = created_directory()?;
        let locked = fs::File::open(&dir).and_then(|file| file.lock().map(|()| file));
        locked.with_context(|| format!("lock {}", dir.display()))
    }

    pub(crate) fn write(&self) -> anyhow::Result<()> {
        let dir = created_directory()?;
        let new = dir.join(format!("contexts.{}.new", std::process::id()));
        write_private(&new, &serde_json::to_vec_pretty(self)?)?;
        fs::rename(&new, dir.join("contexts.json")).with_context(|| format!("rename {}", new.display()))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Context, Problem> {
        self.contexts.get(name).ok_or_else(|| {
            ProblemKind::NotFound
                .with(format!("there is no context {}: see `raftmq context list`", quoted(name)))
        })
    }
}
