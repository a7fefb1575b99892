//! Binary search in a range of numbers, with a test that may fail.

use std::ops::Range;

/// Returns the first number that `is_before` rejects, or the end of the range. The accepted numbers must come first.
pub(crate) fn bisect<E>(mut open: Range<u64>, is_before: impl Fn(u64) -> Result<bool, E>) -> Result<u64, E> {
    while !open.is_empty() {
        let middle = open.start.midpoint(open.end);
        if is_before(middle)? {
            open.start = middle + 1;
        } else {
            open.end = middle;
        }
    }
    Ok(open.start)
}
