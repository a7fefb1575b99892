//! Small disks for the members, which a test can fill without filling the machine's disk.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

/// A disk is measured and filled at most this many times, because a running member can take space between the two steps.
const FILL_ATTEMPTS_MAX: usize = 10;

/// The file system of a small disk.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum FileSystem {
    /// A file system in memory. Any user can mount it in a [mount namespace](crate::mount_namespace).
    Tmpfs,
    /// An image file in the group's directory. Mounting it needs root.
    Ext4,
}

/// The kind and size of the disk that each member gets.
#[derive(Clone, Copy, Debug)]
pub struct SmallDisk {
    pub file_system: FileSystem,
    /// The size in MiB.
    pub mib: u64,
}

/// The mount points of the small disks. Dropping this value unmounts them, so every process that uses them must end first.
#[derive(Debug, Default)]
pub(super) struct Mounts(Vec<PathBuf>);

impl Mounts {
    /// Creates a directory and mounts an empty disk on it.
    pub(super) fn mount(&mut self, disk: SmallDisk, dir: &Path) -> Result<()> {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let dir_name = dir.display().to_string();
        match disk.file_system {
            FileSystem::Tmpfs => {
                let size = format!("size={}m", disk.mib);
                run_program("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &dir_name])?;
            }
            FileSystem::Ext4 => {
                let image = dir.with_extension("image");
                let image_name = image.display().to_string();
                File::create(&image)
                    .and_then(|file| file.set_len(disk.mib << 20))
                    .with_context(|| format!("create {image_name}"))?;
                run_program("mkfs.ext4", &["-q", "-F", &image_name])?;
                run_program("mount", &["-o", "loop", &image_name, &dir_name])?;
            }
        }
        self.0.push(dir.to_owned());
        Ok(())
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        for dir in &self.0 {
            if let Err(error) = run_program("umount", &[&dir.display().to_string()]) {
                eprintln!("{error:#}");
            }
        }
    }
}

fn run_program(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("run {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {stderr}", arguments.join(" "));
    Ok(())
}

/// A file that only takes up space on a member's disk, as another program's data would.
#[derive(Debug)]
pub struct DiskFiller(PathBuf);

impl DiskFiller {
    /// Fills the disk that holds `dir` until `percent` percent of it is in use.
    pub fn fill_to_percent(dir: &Path, percent: u64) -> Result<Self> {
        let space = statvfs(dir).with_context(|| format!("free space below {}", dir.display()))?;
        let blocks_free = space.f_blocks * (100 - percent) / 100;
        Self::fill(dir, blocks_free * space.f_frsize)
    }

    /// Fills the disk that holds `dir` until only `bytes_free` are free.
    pub fn fill(dir: &Path, bytes_free: u64) -> Result<Self> {
        let path = dir.join("other-file");
        let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        for _ in 0..FILL_ATTEMPTS_MAX {
            let space = statvfs(dir).with_context(|| format!("free space below {}", dir.display()))?;
            let filled_bytes = (space.f_bavail * space.f_frsize).saturating_sub(bytes_free);
            if filled_bytes == 0 {
                return Ok(Self(path));
            }
            match fallocate(&file, FallocateFlags::empty(), 0, filled_bytes) {
                // A failed call can keep a part of the space, which the next measurement has to count as free.
                Err(Errno::NOSPC) => file.set_len(0).context("empty the file that fills a disk")?,
                filled => return filled.map(|()| Self(path)).context("fill a disk"),
            }
        }
        bail!("the free space below {} has shrunk during each attempt to fill it", dir.display())
    }

    /// Deletes the file, which frees its disk space.
    pub fn delete_file(self) -> Result<()> {
        std::fs::remove_file(&self.0).with_context(|| format!("remove {}", self.0.display()))
    }
}
