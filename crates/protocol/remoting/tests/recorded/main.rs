//! Compares the decoders with recorded frames of real clients, and with the recorded results of RocketMQ's decoders.

#![allow(clippy::unwrap_used)]

mod clients;
mod decoding;
