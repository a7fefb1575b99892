//! The command line, with a module for each command.
//!
//! | module | content |
//! |---|---|
//! | `arguments`, `wording`, `roles` | the command line; its synonyms and help; runs the chosen command, from start to stop |
//! | `target`, `identity`, `contexts`, `context` | the cluster that a command talks to; the check of its name servers; named clusters |
//! | `operations` | executes an operation and prints its result |
//! | `nouns` | topics, groups, messages and the other objects of a cluster |
//! | `member`, `user`, `config` | members; users; the check and import of a node's settings |
//! | `send`, `receive`, `client`, `outage` | sends messages; prints them; connects both to the brokers; explains a missing leader |
//! | `backup`, `recover` | copies and restores a group; lets one member go on without its majority |
//! | `migrate` | moves topics from one broker to another |
//! | `log`, `log_reader` | verifies and prints a log; reads it from outside its member |
//! | `trial` | `raftmq dev` and `raftmq cluster`: nodes on this machine |
//! | `trial_directory` | the directory of a trial group, with its ports and options |
//! | `init` | writes the files for real hosts |
//! | `doctor`, `log_file` | checks a host and writes bug reports; reads the end of a log file |
//! | `released` | `raftmq admin` and `raftmq config set`, which the help does not list |

pub(crate) mod arguments;
pub(crate) mod backup;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod context;
pub(crate) mod contexts;
pub(crate) mod doctor;
mod identity;
pub(crate) mod init;
pub(crate) mod log;
pub(crate) mod log_file;
pub(crate) mod log_reader;
pub(crate) mod member;
pub(crate) mod migrate;
pub(crate) mod nouns;
pub(crate) mod operations;
mod outage;
pub(crate) mod receive;
pub(crate) mod recover;
mod released;
pub(crate) mod roles;
pub(crate) mod send;
pub(crate) mod target;
pub(crate) mod trial;
mod trial_directory;
pub(crate) mod user;
mod wording;
