//! This crate has no code. Cargo enables a dependency's features only for the crates that a command selects, so
//! `cargo test -p raftmq-store` after `cargo test -p raftmq-front` would compile tokio and all its users again. Crates that name
//! this one as a dev-dependency get the same features with every selection.
