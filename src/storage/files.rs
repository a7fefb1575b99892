//! Reads and writes the files of a bucket or a directory, and evens out the differences between services.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, Result};

use super::errors;

pub(super) struct Files {
    store: Arc<dyn ObjectStore>,
    /// The settings of a bucket. A directory has none.
    settings: Option<AmazonS3Builder>,
    /// This replaces `store` once the bucket has asked for checksums. They cost a pass over each upload, and not all services
    /// know them, so they are sent only then.
    with_checksums: OnceLock<Arc<dyn ObjectStore>>,
}

impl Files {
    pub(super) fn of_directory(store: impl ObjectStore) -> Arc<Self> {
        Arc::new(Self { store: Arc::new(store), settings: None, with_checksums: OnceLock::new() })
    }

    pub(super) fn of_bucket(settings: AmazonS3Builder) -> Result<Arc<Self>> {
        let store = Arc::new(settings.clone().build()?);
        Ok(Arc::new(Self { store, settings: Some(settings), with_checksums: OnceLock::new() }))
    }

    pub(super) fn store(&self) -> &Arc<dyn ObjectStore> {
        self.with_checksums.get().unwrap_or(&self.store)
    }

    /// Writes a file with one request. If the bucket takes it only with a checksum, as one with Object Lock does, all later
    /// uploads get checksums too. An archive writes a small file before it uploads in parts.
    pub(super) async fn put(&self, path: &Path, content: Bytes) -> Result<()> {
        let Err(error) = self.store().put(path, content.clone().into()).await else { return Ok(()) };
        let Some(settings) = self.settings.clone().filter(|_| errors::asks_for_checksum(&error)) else {
            return Err(error);
        };
        let store = settings.with_checksum_algorithm(Checksum::SHA256).build()?;
        store.put(path, content.into()).await?;
        self.with_checksums.get_or_init(|| Arc::new(store));
        Ok(())
    }

    /// Returns fewer bytes if the file ends within the range, and `None` if the store ignores a range that begins behind the file.
    pub(super) async fn read_range(&self, path: &Path, range: Range<u64>) -> Result<Option<Bytes>> {
        match self.store().get_range(path, range.clone()).await {
            Err(error) if errors::has_ignored_range(&error) => {}
            read => return read.map(Some),
        }
        // Alibaba's OSS ignores a range that reaches beyond the end of a file, and answers with the whole file.
        let whole = self.store().get(path).await?;
        let size = whole.meta.size;
        if range.start >= size {
            Ok(None)
        } else if range.start == 0 && range.end >= size {
            whole.bytes().await.map(Some)
        } else {
            drop(whole);
            self.store().get_range(path, range.start..range.end.min(size)).await.map(Some)
        }
    }
}
