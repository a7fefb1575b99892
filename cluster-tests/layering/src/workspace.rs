//! The crates of the workspace, according to `cargo metadata`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::Value;

/// A crate of the workspace. Crates are identified by their folders, and the root crate by `src`.
#[derive(Debug)]
pub struct Package {
    /// The crate's folder, relative to the workspace.
    pub name: String,
    /// The crate's dependencies, including those of its build script.
    pub dependencies: Vec<String>,
    /// Dependencies that only the crate's tests need.
    pub dev_dependencies: Vec<String>,
    /// The root files of the crate's library and binaries, relative to the workspace.
    pub roots: Vec<PathBuf>,
    /// The roots whose tests Cargo does not run, because their target has `test = false`.
    pub untested_roots: Vec<PathBuf>,
}

/// Returns all crates of the workspace in this folder.
pub fn packages(workspace: &Path) -> anyhow::Result<Vec<Package>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(workspace)
        .output()
        .context("run cargo metadata")?;
    ensure!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout)?;
    list_value(&metadata["packages"])?.iter().map(|package| parse_package(package, workspace)).collect()
}

fn parse_package(package: &Value, workspace: &Path) -> anyhow::Result<Package> {
    let folder = Path::new(string_value(&package["manifest_path"])?)
        .parent()
        .context("a manifest without a folder")?;
    let (dev, production): (Vec<_>, Vec<_>) =
        list_value(&package["dependencies"])?.iter().partition(|dependency| dependency["kind"] == "dev");
    let names = |dependencies: Vec<&Value>| -> anyhow::Result<Vec<String>> {
        dependencies.into_iter().map(|dependency| dependency_name(dependency, workspace)).collect()
    };
    let mut roots = Vec::new();
    let mut untested_roots = Vec::new();
    for target in list_value(&package["targets"])? {
        if list_value(&target["kind"])?.iter().any(|kind| kind == "lib" || kind == "bin") {
            let root = Path::new(string_value(&target["src_path"])?).strip_prefix(workspace)?;
            roots.push(root.to_owned());
            untested_roots.extend((target["test"] == false).then(|| root.to_owned()));
        }
    }
    Ok(Package {
        name: crate_name(folder, workspace)?,
        dependencies: names(production)?,
        dev_dependencies: names(dev)?,
        roots,
        untested_roots,
    })
}

/// Returns the name of a dependency within the workspace, or of an external one.
fn dependency_name(dependency: &Value, workspace: &Path) -> anyhow::Result<String> {
    match dependency["path"].as_str() {
        Some(path) => crate_name(Path::new(path), workspace),
        None => Ok(string_value(&dependency["name"])?.to_owned()),
    }
}

/// Returns the name of the crate's folder, or `src` for the root crate.
fn crate_name(folder: &Path, workspace: &Path) -> anyhow::Result<String> {
    let name = folder.strip_prefix(workspace)?.file_name();
    Ok(name.map_or("src".to_owned(), |name| name.display().to_string()))
}

fn string_value(value: &Value) -> anyhow::Result<&str> {
    value.as_str().with_context(|| format!("cargo metadata has {value} instead of a string"))
}

fn list_value(value: &Value) -> anyhow::Result<&Vec<Value>> {
    value.as_array().with_context(|| format!("cargo metadata has {value} instead of a list"))
}
