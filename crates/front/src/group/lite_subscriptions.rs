//! Changes subscriptions to lite topics for both protocols, and tells the clients that lose one.

use raftmq_broker::Error;
use raftmq_broker::consume::lite::{Eviction, SubscriptionChange};
use raftmq_broker::state::Subscriber;
use raftmq_remoting::Command;
use raftmq_remoting::codes::request::NOTIFY_UNSUBSCRIBE_LITE;

use super::group_context::GroupContext;

impl GroupContext {
    /// A client that misses its notice gets another one when it next sends its whole list.
    pub(crate) async fn subscribe_lite(
        &self,
        subscriber: &Subscriber,
        change: SubscriptionChange,
        names: &[String],
    ) -> Result<(), Error> {
        let evictions = self.broker.subscribe_lite(subscriber, change, names).await?;
        let group = subscriber.group.as_str();
        let clients =
            if evictions.is_empty() { Vec::new() } else { self.broker.clients().consumer_clients(group) };
        for Eviction { client_id, name } in &evictions {
            // Only one of a client's connections may have its Telemetry stream.
            for client in clients.iter().filter(|client| *client.id == **client_id) {
                let fields =
                    [("liteTopic", name.as_str()), ("consumerGroup", group), ("clientId", client_id)];
                let notice = Command::request(NOTIFY_UNSUBSCRIBE_LITE, fields.into_iter().collect());
                client.connection.send_oneway(notice.oneway());
            }
        }
        Ok(())
    }
}
