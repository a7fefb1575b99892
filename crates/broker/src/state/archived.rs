//! The table that replicates the archive's [`Catalog`].

use std::sync::Arc;

use raftmq_archive::{Catalog, CatalogCommand, CatalogImage};
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;

use super::rescues::CLAIMS_FEATURE_LEVEL;

pub(crate) const ARCHIVE_FEATURE_LEVEL: FeatureLevel = 8;
/// From this level on, members confirm each other's uploads, and a lost object can be replaced.
pub(crate) const CONFIRMATION_FEATURE_LEVEL: FeatureLevel = 9;

/// From this level on, a segment is archived with an index of its lite topics and light queues.
pub(crate) const CHILD_INDEX_FEATURE_LEVEL: FeatureLevel = 9;

#[derive(Debug, Default)]
pub struct Archived {
    pub catalog: Arc<Catalog>,
}

impl Table for Archived {
    const ID: u8 = 20;
    const NAME: &'static str = "archived";
    const IMAGE_VERSION: u8 = 1;
    type Command = CatalogCommand;
    /// False if the command was outdated.
    type Outcome = bool;
    type Image = CatalogImage;

    fn level(command: &CatalogCommand) -> FeatureLevel {
        match command {
            CatalogCommand::Replace { .. } => CONFIRMATION_FEATURE_LEVEL,
            CatalogCommand::ReleaseObjects(_) => CLAIMS_FEATURE_LEVEL,
            _ => ARCHIVE_FEATURE_LEVEL,
        }
    }

    fn apply(&self, command: CatalogCommand) -> Result<bool, StoreError> {
        Ok(self.catalog.apply(command))
    }

    fn has_image(&self) -> bool {
        !self.catalog.is_new()
    }

    fn capture_image(&self) -> impl FnOnce() -> CatalogImage + Send + Sync + 'static {
        self.catalog.capture_image()
    }

    fn restore(&self, image: CatalogImage) -> Result<(), StoreError> {
        self.catalog.restore(image);
        Ok(())
    }
}
