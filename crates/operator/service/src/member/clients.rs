//! Lists the clients of one broker. Every member knows those of the others too.

use percent_encoding::percent_decode_str;
use raftmq_api::*;
use raftmq_broker::clients::{self, Connection, ConsumeType};

use super::local::{LocalMember, matcher};
use crate::merge::Listed;

/// Converts RocketMQ's number for a version. From 4.0.0 on, it counts a snapshot and a release for each three digits.
fn version_name(number: i32) -> String {
    const SNAPSHOT_4_0_0: i32 = 212;
    match number.checked_sub(SNAPSHOT_4_0_0).filter(|since| *since >= 0).map(|since| 400 + since / 2) {
        Some(digits @ ..600) => format!("{}.{}.{}", digits / 100, digits / 10 % 10, digits % 10),
        _ => format!("number {number}"),
    }
}

fn role_of(consume_type: Option<ConsumeType>) -> ClientRole {
    match consume_type {
        None => ClientRole::Producer,
        Some(ConsumeType::Actively) => ClientRole::PullConsumer,
        Some(_) => ClientRole::PushConsumer,
    }
}

/// Returns the client id and the group in a client's key.
fn id_and_group(key: &str) -> (String, String) {
    let mut parts = key.split('/').map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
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
        let Some(settings) = registry.consume_settings(group) else { return Vec::new() };
        let role = role_of(Some(settings.kind));
        registry.consumer_clients(group).iter().map(|client| self.client(role, group, client)).collect()
    }

    pub(super) fn has_grpc_consumer(&self, group: &str) -> bool {
        self.broker().clients().consumer_clients(group).iter().any(|client| client.connection.is_grpc())
    }

    pub(super) fn shared_client_id(&self, group: &str) -> Option<String> {
        let registry = self.broker().clients();
        let mut ids = registry.consumer_ids(group);
        // One gRPC client registers at each node that it uses.
        ids.retain(|id| {
            registry.consumer_client(group, id).is_some_and(|client| !client.connection.is_grpc())
        });
        ids.sort_unstable();
        ids.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0].clone())
    }

    pub(super) fn list_clients(&self, list: &ListClients) -> Result<Page<Client>, Problem> {
        let matches = matcher(list.search.as_deref());
        let start = list.after.as_deref().map(id_and_group);
        let listed = self.broker().clients().list_from(start.as_ref().map(|(id, group)| (&**id, &**group)));
        let clients =
            listed.map(|listed| self.client(role_of(listed.consume_type), &listed.group, &listed.client));
        let matching = clients
            .skip_while(|client| list.after.as_ref().is_some_and(|after| client.key() <= *after))
            .filter(|client| matches(&[&client.id, &client.group, &client.address]));
        Ok(Page::first_of(matching, page_size(list.limit)?, Listed::key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OpenConnection(u64);

    impl Connection for OpenConnection {
        fn id(&self) -> u64 {
            self.0
        }
        fn address(&self) -> std::net::SocketAddr {
            ([127, 0, 0, 1], 1).into()
        }
        fn is_closed(&self) -> bool {
            false
        }
    }

    #[test]
    fn registry_lists_clients_in_the_order_of_their_keys() {
        let registry = clients::ClientRegistry::new(&raftmq_broker::Limits::default());
        let endings = (0..=0x100).filter_map(char::from_u32).map(String::from).chain([String::new()]);
        for (connection, ending) in (1..).zip(endings) {
            let id = format!("a{ending}").into();
            let connection = OpenConnection(connection).into();
            let client = clients::Client { id, connection, language: "JAVA", version: 493 };
            for group in ["g", "g%", "g-", "g|", "g0"] {
                registry.register_producer(group, &client, 0).unwrap();
            }
        }
        let key = |listed: clients::ListedClient<OpenConnection>| {
            Client { id: listed.client.id.to_string(), group: listed.group, ..Client::default() }.key()
        };
        let keys: Vec<_> = registry.list_from(None).map(key).collect();
        assert_eq!(keys.len(), 258 * 5);
        assert!(keys.is_sorted());
        for expected in &keys {
            let (id, group) = id_and_group(expected);
            assert_eq!(registry.list_from(Some((&id, &group))).next().map(key).as_ref(), Some(expected));
        }
    }

    #[test]
    fn versions_have_rocketmq_s_names() {
        assert_eq!(
            [407, 413, 513, 63, i32::MIN].map(version_name),
            ["4.9.7", "5.0.0", "5.5.0", "number 63", "number -2147483648"]
        );
    }
}
