//! [`ReaderList`]: the readers that a broker group reports to the others.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub enum ReaderStatus {
    Begun,
    /// A running broadcasting consumer. Java 4 forgets its offsets on a broker group that is missing from the route.
    Broadcasting,
}

/// The readers as they were last listed. All pages of all reports share it.
#[derive(Default)]
pub(crate) struct ReaderList {
    /// A hash of the state from which the list was made.
    pub(crate) source: u64,
    /// A hash of the list.
    pub(crate) stamp: u64,
    pub(crate) readers: BTreeMap<String, ReaderStatus>,
}
