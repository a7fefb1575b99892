//! Former names, kept for programs that reach these types through the client crate.

use std::time::Duration;

use crate::{CrashPolicy, KeepAlive, PreservedConnection, TcpByteCounts};

#[deprecated(note = "use `CrashPolicy`")]
pub type AfterCrash = CrashPolicy;

#[deprecated(note = "use `TcpByteCounts`")]
pub type Carried = TcpByteCounts;

#[deprecated(note = "use `PreservedConnection`")]
pub type Kept = PreservedConnection;

impl CrashPolicy {
    #[deprecated(note = "use `Resume`")]
    #[expect(non_upper_case_globals, reason = "it stands for a variant")]
    pub const GoOn: Self = Self::Resume;
}

impl KeepAlive {
    #[deprecated(note = "use `timeout`")]
    pub fn patience(&self) -> Duration {
        self.timeout()
    }
}

impl PreservedConnection {
    #[deprecated(note = "use `byte_counts`")]
    pub fn carried(&self) -> TcpByteCounts {
        self.byte_counts()
    }

    #[deprecated(note = "use `write_notes`")]
    pub fn note(&self, at: usize, bytes: &[u8]) {
        self.write_notes(at, bytes);
    }
}
