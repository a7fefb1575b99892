//! Standard output of commands. Any line may quote a client, a file or another server, so all are escaped.

use std::fmt::Display;
use std::io;

use raftmq_api::text::many_lines;

/// Prints text with escapes for the characters that a terminal would interpret, except line breaks and tabs.
/// JSON needs [`safe_json`](raftmq_api::text::safe_json) first, as its escapes have another form.
pub(crate) fn print_line(text: impl Display) -> io::Result<()> {
    raftmq_world::print_line(many_lines(text.to_string()))
}
