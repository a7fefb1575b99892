//! The differential tester. It sends the same frames to RaftMQ and to Apache RocketMQ, and compares the replies and their
//! effects.
//!
//! | module | contents |
//! |---|---|
//! | [`catalog`] | request types, and the server states to test them in, parsed from the files in `data/` |
//! | [`vary`] | variants of a request, each with one unusual or invalid value |
//! | [`resends`] | scripts that send a message again after a pause |
//! | [`cases`] | builds test cases from the three modules above, and random request sequences from a seed |
//! | [`script`] | the script language in which test cases are written |
//! | [`frame`], [`relaxed`] | frames and the JSON of fastjson, encoded and decoded without the broker's code |
//! | [`session`] | runs one case on several brokers, step by step |
//! | [`normal`] | removes the parts of replies that always differ |
//! | [`compare`] | compares replies, and recognizes the differences that are known and intended |
//! | [`run`], [`report`] | runs many cases in parallel, and reports their differences |
//! | [`record`] | cases with the Java broker's replies, for tests without Java |

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

pub mod cases;
pub mod catalog;
pub mod compare;
pub mod frame;
pub mod normal;
pub mod record;
pub mod relaxed;
pub mod report;
pub mod resends;
pub mod rng;
pub mod run;
pub mod script;
pub mod session;
pub mod vary;
