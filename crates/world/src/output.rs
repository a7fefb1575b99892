//! Standard output for commands that print a result and end.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

/// Prints a line. A closed pipe is not an error: `grep -q`, for example, closes it at the first match.
///
/// # Errors
/// The line cannot be written, for example because standard output is a file on a full disk.
pub fn print_line(line: impl Display) -> io::Result<()> {
    write_line(&mut io::stdout().lock(), line)
}

/// Writes and flushes a line. A broken pipe counts as success.
fn write_line(out: &mut impl Write, line: impl Display) -> io::Result<()> {
    match writeln!(out, "{line}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written
            .map_err(|error| io::Error::new(error.kind(), format!("write to standard output: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FailingWriter(ErrorKind);

    impl Write for FailingWriter {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn closed_pipe_is_ignored_and_full_disk_is_error() {
        let mut written = Vec::new();
        write_line(&mut written, "a line").unwrap();
        assert_eq!(written, b"a line\n");
        write_line(&mut FailingWriter(ErrorKind::BrokenPipe), "a line").unwrap();
        let error = write_line(&mut FailingWriter(ErrorKind::StorageFull), "a line").unwrap_err();
        assert!(error.to_string().starts_with("write to standard output"), "{error}");
    }
}
