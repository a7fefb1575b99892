//! Headers with which a producer takes back a delayed message.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;

use super::header;

header! {
    /// Request 370.
    RecallHeader {
        topic: String = "topic",
        /// An encoded [`RecallHandle`].
        handle: String = "recallHandle",
    }
}

header! {
    /// Response to request 370.
    RecallResponse {
        unique_key: String = "msgId",
    }
}

/// Names a delayed message. Clients read the broker's name and the key from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecallHandle {
    pub topic: String,
    pub broker_name: String,
    /// Only the broker reads this. RocketMQ puts the delivery time here, and RaftMQ the offset in its queue of timer messages.
    pub position: u64,
    pub unique_key: String,
}

impl RecallHandle {
    pub fn encode(&self) -> String {
        let Self { topic, broker_name, position, unique_key } = self;
        URL_SAFE.encode(format!("v1 {topic} {broker_name} {position} {unique_key}"))
    }

    pub fn decode(handle: &str) -> Option<Self> {
        let text = String::from_utf8(URL_SAFE.decode(handle).ok()?).ok()?;
        let mut words = text.strip_prefix("v1 ")?.splitn(4, ' ').map(str::to_owned);
        Some(Self {
            topic: words.next()?,
            broker_name: words.next()?,
            position: words.next()?.parse().ok()?,
            unique_key: words.next()?,
        })
    }
}
