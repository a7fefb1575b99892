//! The table of deleted topics whose messages the archive keeps for a rescue. Its content is a part of the
//! [`Catalog`], but has an image of its own, because earlier releases have to read the catalog's image.

use std::sync::Arc;

use raftmq_archive::{Catalog, DeletedTopics, RescueCommand};
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;

/// From this level on, the archive keeps exactly the objects that have claimed messages.
pub(crate) const CLAIMS_FEATURE_LEVEL: FeatureLevel = 9;

#[derive(Debug)]
pub(crate) struct Rescues(pub(super) Arc<Catalog>);

impl Table for Rescues {
    const ID: u8 = 21;
    const NAME: &'static str = "rescues";
    const IMAGE_VERSION: u8 = 1;
    type Command = RescueCommand;
    type Outcome = ();
    type Image = DeletedTopics;

    fn level(_: &RescueCommand) -> FeatureLevel {
        CLAIMS_FEATURE_LEVEL
    }

    fn apply(&self, command: RescueCommand) -> Result<(), StoreError> {
        self.0.apply_rescue(command);
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.0.deleted_topics().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> DeletedTopics + Send + Sync + 'static {
        let deleted = self.0.deleted_topics();
        move || Arc::unwrap_or_clone(deleted)
    }

    fn restore(&self, image: DeletedTopics) -> Result<(), StoreError> {
        self.0.restore_deleted_topics(image);
        Ok(())
    }
}
