//! The binary: parses the command line and runs the subcommand.

use std::process::ExitCode;

use raftmq::Cli;

fn main() -> ExitCode {
    raftmq_world::restrict_name_lookups();
    raftmq::run(&Cli::from_process())
}
