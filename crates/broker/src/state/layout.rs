//! The table with the layout of the cluster: its nodes, its broker groups and their places. Only one broker group of a
//! cluster has a layout. The operators' service defines the text, and the broker only stores it.

use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

/// One revision of the layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutText {
    /// This is 0 while no layout is stored.
    pub revision: u64,
    pub text: String,
}

/// Replaces the layout, unless another change has replaced the revision `expected` first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutCommand {
    pub expected: u64,
    pub layout: LayoutText,
}

#[derive(Debug, Default)]
pub struct LayoutTable(RwLock<Arc<LayoutText>>);

impl LayoutTable {
    pub const FEATURE_LEVEL: FeatureLevel = 9;

    /// Returns `None` if this broker group has no layout.
    pub fn get(&self) -> Option<Arc<LayoutText>> {
        Some(self.0.read().clone()).filter(|layout| layout.revision > 0)
    }
}

impl Table for LayoutTable {
    const ID: u8 = 23;
    const NAME: &'static str = "layout";
    const IMAGE_VERSION: u8 = 1;
    type Command = LayoutCommand;
    /// True if the layout was replaced.
    type Outcome = bool;
    type Image = LayoutText;

    fn level(_: &LayoutCommand) -> FeatureLevel {
        Self::FEATURE_LEVEL
    }

    fn apply(&self, command: LayoutCommand) -> Result<bool, StoreError> {
        let mut layout = self.0.write();
        let is_next = layout.revision == command.expected && command.layout.revision > layout.revision;
        if is_next {
            *layout = Arc::new(command.layout);
        }
        Ok(is_next)
    }

    fn has_image(&self) -> bool {
        self.get().is_some()
    }

    fn capture_image(&self) -> impl FnOnce() -> LayoutText + Send + Sync + 'static {
        let layout = self.0.read().clone();
        move || Arc::unwrap_or_clone(layout)
    }

    fn restore(&self, image: LayoutText) -> Result<(), StoreError> {
        *self.0.write() = Arc::new(image);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_of_two_concurrent_changes_is_stored() {
        let table = LayoutTable::default();
        let replace = |expected, revision, text: &str| {
            table
                .apply(LayoutCommand { expected, layout: LayoutText { revision, text: text.into() } })
                .unwrap()
        };
        assert!(replace(0, 5, "first"));
        assert!(!replace(0, 6, "second"));
        assert!(!replace(5, 4, "older"));
        assert_eq!(table.get().unwrap().text, "first");
    }
}
