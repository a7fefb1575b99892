//! Replaces the operating system's random numbers by numbers from a seed.
//!
//! RaftMQ's own code gets random numbers from the simulator. Other code, such as the standard library's hash maps and tokio's
//! `select!`, gets them from the operating system, which would make every run different. A program that links this module uses
//! the function `getrandom` below instead of the C library's.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "replaces a function of the operating system"
)]

use std::fs::File;
use std::io::Read;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static IS_SEEDED: AtomicBool = AtomicBool::new(false);
static GENERATOR_STATE: AtomicU64 = AtomicU64::new(0);

/// Makes all random numbers of the process depend on `seed` from now on. Call this first, as it does not change numbers that were
/// drawn before.
pub fn seed(seed: u64) {
    GENERATOR_STATE.store(seed, Ordering::Relaxed);
    IS_SEEDED.store(true, Ordering::Relaxed);
}

/// Returns the next number of the generator SplitMix64.
fn next_number() -> u64 {
    let mut z = GENERATOR_STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Fills `bytes` from the seeded generator, or from `/dev/urandom` if no seed is set. Returns false if that read fails.
fn fill_with_random_bytes(bytes: &mut [u8]) -> bool {
    if !IS_SEEDED.load(Ordering::Relaxed) {
        return File::open("/dev/urandom").and_then(|mut file| file.read_exact(bytes)).is_ok();
    }
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&next_number().to_le_bytes()[..chunk.len()]);
    }
    true
}

/// Replaces the function of the C library with this name.
#[allow(unsafe_code)]
#[unsafe(no_mangle)]
extern "C" fn getrandom(buffer: *mut u8, len: usize, _flags: u32) -> isize {
    if buffer.is_null() {
        return if len == 0 { 0 } else { -1 };
    }
    // SAFETY: as with the C library's function, the caller guarantees that `len` bytes may be written at `buffer`.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, len) };
    if fill_with_random_bytes(bytes) { len as isize } else { -1 }
}
