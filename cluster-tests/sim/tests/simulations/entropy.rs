//! Tests the seeded random numbers.

use std::hash::{BuildHasher, RandomState};

use raftmq_sim::entropy;

use crate::processes::simulate_alone;

#[test]
fn seed_determines_hash_keys_of_standard_library() {
    simulate_alone(0, || {
        let drawn = |seed| {
            // The standard library draws the keys of its hash maps once per thread, so each draw needs a new thread.
            let draw = move || {
                entropy::seed(seed);
                RandomState::new().hash_one(1)
            };
            std::thread::spawn(draw).join().expect("a draw")
        };
        assert_eq!(drawn(5), drawn(5));
        assert_ne!(drawn(5), drawn(6));
    });
}
