//! Waits until the program behind a pipe has read a line. A pipe buffers hundreds of lines, which a group
//! would otherwise count as consumed although `head` has ended before them.

use std::fs;
use std::io::{self, ErrorKind, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::time::{Instant, timeout};

use crate::cli::operations::terminal::note;

/// A waiting reader takes a line within this time, which is too short for a sleep.
const SPIN_TIME: Duration = Duration::from_micros(200);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A program that has started this one and reads nothing for this long may be waiting for its end, so the wait ends.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct OutputPipe {
    /// `None` if standard output is no pipe.
    pipe: Option<Sender>,
    /// True once the reader has read, or if a person can end the wait.
    is_patient: bool,
}

impl OutputPipe {
    pub(super) fn new() -> Self {
        let is_pipe = fstat(io::stdout()).is_ok_and(|own| FileType::from_raw_mode(own.st_mode).is_fifo());
        let pipe = is_pipe.then(|| io::stdout().as_fd().try_clone_to_owned().ok()).flatten();
        // Nothing is written through this sender, so the pipe can stay a blocking one.
        let pipe = pipe.and_then(|own| Sender::from_owned_fd_unchecked(own).ok());
        Self { pipe, is_patient: io::stderr().is_terminal() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pipe.as_ref().is_none_or(|pipe| ioctl_fionread(pipe) == Ok(0))
    }

    /// # Errors
    /// The reader has ended without reading everything.
    pub(super) async fn wait_until_read(&mut self) -> io::Result<()> {
        let Some(pipe) = &self.pipe else { return Ok(()) };
        let began = Instant::now();
        let mut is_closed = false;
        while ioctl_fionread(pipe)? > 0 {
            if is_closed {
                return Err(ErrorKind::BrokenPipe.into());
            } else if !self.is_patient && began.elapsed() > FIRST_READ_TIMEOUT {
                if has_own_reader() {
                    self.is_patient = true;
                    continue;
                }
                note(
                    "warning: nobody reads the output, so each message now counts as consumed as soon as \
                     it is written to the output",
                );
                self.pipe = None;
                return Ok(());
            } else if began.elapsed() > SPIN_TIME {
                is_closed = timeout(POLL_INTERVAL, pipe.ready(Interest::ERROR)).await.is_ok();
            }
        }
        self.is_patient = true;
        Ok(())
    }
}

/// Returns true if another program reads standard output as its input: in a shell's pipeline, through `<(...)`, or by the pipe's name.
#[expect(clippy::disallowed_methods, reason = "it asks about the host's processes, outside the simulator")]
fn has_own_reader() -> bool {
    let Ok(pipe) = fs::read_link("/proc/self/fd/1") else { return false };
    let reads_pipe = |process: &Path| {
        let arguments = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        let mut inputs =
            arguments.split('\0').filter_map(|argument| Some(argument.rsplit_once("/fd/")?.1)).chain(["0"]);
        inputs.any(|number| fs::read_link(process.join("fd").join(number)).is_ok_and(|input| input == pipe))
    };
    pipe.is_absolute()
        || fs::read_dir("/proc").into_iter().flatten().flatten().any(|process| reads_pipe(&process.path()))
}
