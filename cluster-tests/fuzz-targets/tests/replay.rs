//! Runs every fuzz target on its inputs in `fuzz/corpus/`, and the remoting targets on frames that were recorded from real
//! clients.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "tests reach for the system")]
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use raftmq_fuzz_targets::{TARGETS, run};
use serde_json::Value;

fn repository_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

#[test]
fn corpus_inputs_cause_no_panic() {
    for (name, target) in TARGETS {
        target(b"");
        let folder = repository_root().join("cluster-tests/fuzz/corpus").join(name);
        let mut inputs: Vec<_> = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
        inputs.sort();
        assert!(!inputs.is_empty(), "{} is empty", folder.display());
        for input in inputs {
            // If a target panics, the last line of the output names the input.
            println!("{}", input.display());
            target(&fs::read(&input).unwrap());
        }
    }
}

#[test]
fn every_target_has_a_fuzz_program() {
    let manifest = fs::read_to_string(repository_root().join("cluster-tests/fuzz/Cargo.toml")).unwrap();
    for (name, _) in TARGETS {
        assert!(
            manifest.contains(&format!("name = \"{name}\"")),
            "{name} is missing in cluster-tests/fuzz/Cargo.toml"
        );
        let program =
            fs::read_to_string(repository_root().join(format!("cluster-tests/fuzz/targets/{name}.rs")))
                .unwrap();
        assert!(program.contains(&format!("\"{name}\"")), "{name}");
    }
}

#[test]
fn recorded_frames_cause_no_panic() {
    let mut count = 0;
    for file in fs::read_dir(repository_root().join("crates/protocol/remoting/tests/clients")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        for line in text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
            let (header, body) = (read_recorded_bytes(&line, "header"), read_recorded_bytes(&line, "body"));
            let is_binary = line.get("serialization").is_some();
            run(if is_binary { "binary_header" } else { "json_header" }, &header);
            // Body type 10 is `HeartbeatData`.
            run("bodies", &[&[10], &body[..]].concat());
            let length = (4 + header.len() + body.len()) as u32;
            let word = header.len() as u32 | u32::from(is_binary) << 24;
            let frame = [&length.to_be_bytes()[..], &word.to_be_bytes(), &header, &body].concat();
            for target in ["frames", "name_server", "pull_answer"] {
                run(target, &frame);
            }
            count += 1;
        }
    }
    assert!(count > 100);
}

/// Returns the bytes that a recorded JSON line holds as text in the field `name`, or as hex digits in `{name}Hex`.
fn read_recorded_bytes(line: &Value, name: &str) -> Vec<u8> {
    if let Some(text) = line.get(name) {
        return text.as_str().unwrap().as_bytes().to_vec();
    }
    let digits = line.get(format!("{name}Hex")).map_or("", |digits| digits.as_str().unwrap());
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}
