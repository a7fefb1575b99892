//! Deletes a light queue.

use std::sync::Arc;

use super::service::LiteService;
use crate::error::{Error, NotServing};
use crate::state::Removal;

impl LiteService {
    /// Removes a light queue with its offsets and leases. Its messages stay in their topics.
    pub(crate) async fn delete_light_queue(self: &Arc<Self>, term: u64, name: &str) -> Result<(), Error> {
        let own = self.clone();
        let removal = Removal::LightQueue(name.to_owned());
        // Pops have to wait for the removal even if the caller has stopped waiting.
        let removing = raftmq_world::spawn(async move {
            let _ids_stay = own.retries.copying.lock().await;
            own.remove(term, &removal).await
        });
        removing.await.unwrap_or(Err(NotServing::Stopping.into()))
    }
}
