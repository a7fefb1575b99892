#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftmq_fuzz_targets::run("acl_values", data));
