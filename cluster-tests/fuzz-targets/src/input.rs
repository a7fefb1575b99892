//! Reads values from the input of a fuzzer.

/// Reads values from the front of the fuzzer's input. Once the input is used up, it yields zeros.
pub(crate) struct Input<'a>(pub(crate) &'a [u8]);

impl<'a> Input<'a> {
    /// Consumes `len` bytes, or all that remain if there are fewer.
    pub(crate) fn take_bytes(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Consumes one byte. Returns 0 once the input is exhausted.
    pub(crate) fn take_u8(&mut self) -> u8 {
        self.take_bytes(1).first().copied().unwrap_or(0)
    }

    pub(crate) fn take_u16(&mut self) -> u16 {
        u16::from_le_bytes([self.take_u8(), self.take_u8()])
    }

    pub(crate) fn take_u32(&mut self) -> u32 {
        u32::from(self.take_u16()) | u32::from(self.take_u16()) << 16
    }

    pub(crate) fn take_u64(&mut self) -> u64 {
        u64::from(self.take_u32()) | u64::from(self.take_u32()) << 32
    }
}
