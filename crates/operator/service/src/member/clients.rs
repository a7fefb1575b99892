//! Lists the clients of one broker. Every member knows those of the others too.

use raftmq_api::*;
use raftmq_broker::clients::{self, Connection, ConsumeType};

use super::local::{LocalMember, matcher};
use crate::merge::{Listed, combined};

/// Converts RocketMQ's number for a version. From 4.0.0 on, it counts a snapshot and a release for each three digits.
fn version_name(number: i32) -> String {
    const SNAPSHOT_4_0_0: i32 = 212;
    match number.checked_sub(SNAPSHOT_4_0_0).filter(|since| *since >= 0).map(|since| 400 + since / 2) {
        Some(digits @ ..600) => format!("{}.{}.{}", digits / 100, digits / 10 % 10, digits % 10),
        _ => format!("number {number}"),
    }
}

impl LocalMember {
    fn client(&self, role: ClientRole, group: &str, client: &clients::Client<impl Connection>) -> Client {
        Client {
            id: client.id.to_string(),
            role,
            group: group.to_owned(),
            address: client.connection.address().to_string(),
            language: client.language.to_owned(),
            version: version_name(client.version),
            brokers: vec![self.name().to_owned()],
        }
    }

    pub(super) fn consumers_of(&self, group: &str) -> Vec<Client> {
        let registry = self.broker().clients();
        let pulls =
            registry.consume_settings(group).is_some_and(|settings| settings.kind == ConsumeType::Actively);
        let role = if pulls { ClientRole::PullConsumer } else { ClientRole::PushConsumer };
        registry.consumer_clients(group).iter().map(|client| self.client(role, group, client)).collect()
    }

    pub(super) fn list_clients(&self, list: &ListClients) -> Result<Page<Client>, Problem> {
        let registry = self.broker().clients();
        let matches = matcher(list.search.as_deref());
        let producers = registry
            .producers()
            .into_iter()
            .map(|(group, client, _)| self.client(ClientRole::Producer, &group, &client));
        let consumers = registry.consumer_groups().into_iter().flat_map(|group| self.consumers_of(&group));
        let is_listed = |client: &Client| {
            matches(&[&client.id, &client.group, &client.address])
                && list.after.as_ref().is_none_or(|after| client.key() > *after)
        };
        let sorted = combined(producers.chain(consumers).filter(is_listed), Listed::key, |_, _| {});
        Ok(Page::first_of(sorted, page_size(list.limit)?, Listed::key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_rocketmq_s_names() {
        assert_eq!(
            [407, 413, 513, 63, i32::MIN].map(version_name),
            ["4.9.7", "5.0.0", "5.5.0", "number 63", "number -2147483648"]
        );
    }
}
