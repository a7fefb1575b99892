//! Fuzz targets: one function for each decoder of network or disk data.
//!
//! | module | input |
//! |---|---|
//! | `remoting` | frames, headers and JSON bodies of the remoting protocol, and their handling by a name server and a client |
//! | `grpc` | requests and headers of gRPC calls, and their messages as records |
//! | `message` | records, batches, properties, message ids and filter expressions |
//! | `operations` | the parameters of operators' queries and actions |
//! | `raft` | messages between members, commands and checkpoints of the replicated state |
//! | `security` | `plain_acl.yml`, the values of rules, and signatures |
//! | `store` | frames of the log, and a whole data directory on a disk in memory |
//!
//! A target must return normally for any input. A panic, a hang, or memory use out of proportion to the input is a bug in the
//! decoder. `fuzz/` runs the targets with libFuzzer. `cargo test -p raftmq-fuzz-targets` calls each with the stored inputs in
//! `fuzz/corpus/`, which include every input that has revealed a bug.

mod disk;
mod grpc;
mod input;
mod message;
mod operations;
mod raft;
mod remoting;
mod security;
mod store;

/// A function that accepts any bytes and must return without a panic.
pub type FuzzTarget = fn(&[u8]);

/// All targets with their names. Each has a folder of that name in `fuzz/corpus/`.
pub const TARGETS: &[(&str, FuzzTarget)] = &[
    ("frames", remoting::fuzz_frames),
    ("json_header", remoting::fuzz_json_header),
    ("binary_header", remoting::fuzz_binary_header),
    ("bodies", remoting::fuzz_bodies),
    ("name_server", remoting::fuzz_name_server),
    ("pull_answer", remoting::fuzz_pull_reply),
    ("route", raftmq_client::fuzzing::route),
    ("compressed_body", remoting::fuzz_compressed_body),
    ("grpc_request", grpc::fuzz_request),
    ("grpc_headers", grpc::fuzz_headers),
    ("grpc_frames", grpc::fuzz_frames),
    ("record", message::fuzz_record),
    ("batch", message::fuzz_batch),
    ("properties", message::fuzz_properties),
    ("message_id", message::fuzz_message_id),
    ("expression", message::fuzz_expression),
    ("acl_file", security::fuzz_acl_file),
    ("acl_values", security::fuzz_acl_values),
    ("signature", security::fuzz_signature),
    ("operation", operations::fuzz_operation),
    ("raft_wire", raftmq_raft::fuzzing::fuzz_messages),
    ("raft_command", raft::fuzz_raft_command),
    ("raft_state", raft::fuzz_raft_state),
    ("raft_membership", raftmq_raft::fuzzing::fuzz_membership),
    ("log_frame", store::fuzz_log_frame),
    ("directory", store::fuzz_directory),
];

/// Calls the target with this name.
///
/// # Panics
/// No target has this name, or the target panics.
pub fn run(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|(target_name, _)| *target_name == name);
    let (_, target) = target.unwrap_or_else(|| panic!("there is no target {name}"));
    target(data);
}
