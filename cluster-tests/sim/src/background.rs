//! Tells whether the running code belongs to a simulated background thread. Disk operations of such code do not delay the
//! process's network thread.

use std::cell::Cell;

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
}

/// Returns true if the running code belongs to a simulated background thread.
pub(crate) fn is_background() -> bool {
    IS_BACKGROUND.get()
}

/// Runs `work` as code of a background thread.
pub(crate) fn run_as_background<T>(work: impl FnOnce() -> T) -> T {
    let before = IS_BACKGROUND.replace(true);
    let result = work();
    IS_BACKGROUND.set(before);
    result
}
