//! Read and write buffers that connections share. Each thread keeps a few for its next reads and writes, so that idle
//! connections hold no buffer and busy ones rarely allocate.

use std::cell::RefCell;

use bytes::BytesMut;

use crate::limits::{BUFFERS_PER_THREAD_MAX, REUSED_BUFFER_BYTES_MAX};

thread_local! {
    static BUFFER_POOL: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer of any capacity, from this thread's pool if there is one.
pub(crate) fn take_buffer() -> BytesMut {
    BUFFER_POOL.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Clears a buffer and puts it into this thread's pool. Frees it if it is too large or the pool is full.
pub(crate) fn recycle(mut buffer: BytesMut) {
    if buffer.capacity() > REUSED_BUFFER_BYTES_MAX {
        return;
    }
    buffer.clear();
    BUFFER_POOL.with_borrow_mut(|buffers| {
        if buffers.len() < BUFFERS_PER_THREAD_MAX {
            buffers.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recycled_buffer_is_empty_and_too_large_one_is_freed() {
        let mut buffer = take_buffer();
        buffer.extend_from_slice(&[7; 1000]);
        let capacity = buffer.capacity();
        recycle(buffer);
        let buffer = take_buffer();
        assert_eq!((buffer.len(), buffer.capacity()), (0, capacity));
        recycle(BytesMut::with_capacity(REUSED_BUFFER_BYTES_MAX + 1));
        assert_eq!(take_buffer().capacity(), 0);
    }
}
