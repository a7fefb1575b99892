//! Makes sure that every name server gives out the present queues of a change's topics. Only then can the wait for the clients'
//! cached routes begin.

use futures_util::future::join_all;
use raftmq_api::language::Translated;
use raftmq_api::{Problem, tr_all};
use raftmq_message::kv::ORDER_TOPIC_CONFIG;
use raftmq_message::topic::SELF_TEST_TOPIC;
use raftmq_remoting::body::{QueueData, TopicRouteData, perm};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::RouteHeader;
use raftmq_remoting::{Command, fastjson};

use super::first_group::FirstGroup;
use super::shapes::Shapes;
use crate::layout::{Elsewhere, Phase, Reshape};

impl FirstGroup<'_> {
    /// Returns the name server for which a phase has to wait. The switch also rewrites the topics' values in `ORDER_TOPIC_CONFIG`.
    pub(super) async fn publish_routes(
        &self,
        reshape: &Reshape,
        phase: Phase,
    ) -> Result<Option<Translated>, Problem> {
        let mut after = String::new();
        while let Some(topics) = self.next_shapes(reshape, &mut after).await? {
            for address in self.node().name_servers() {
                let closed = self.closed_brokers(&address).await;
                let publish = async |shapes: &Shapes| {
                    self.listed_queues(&address, shapes.topic())
                        .await
                        .filter(|listed| shapes.are_listed_in(listed, &closed))?;
                    if phase == Phase::Switch {
                        self.update_order_config(&address, reshape, shapes).await
                    } else {
                        Some(())
                    }
                };
                if join_all(topics.iter().map(publish)).await.contains(&None) {
                    return Ok(Some(tr_all!("layout-wait-name-server", address)));
                }
            }
        }
        Ok(None)
    }

    /// Returns true if a broker outside the layout takes sends of a topic too.
    pub(super) async fn has_foreign_queues(&self, shapes: &Shapes) -> bool {
        let Some(address) = self.node().name_servers().pop() else { return false };
        let listed = self.listed_queues(&address, shapes.topic()).await.unwrap_or_default();
        listed
            .iter()
            .any(|queues| queues.perm & perm::WRITE != 0 && !shapes.0.contains_key(&queues.broker_name))
    }

    /// Returns the broker groups that a name server lists as read-only in all topics, as after `mqadmin wipeWritePerm`.
    async fn closed_brokers(&self, address: &str) -> Vec<String> {
        let listed = self.listed_queues(address, SELF_TEST_TOPIC).await.into_iter().flatten();
        listed.filter(|queues| queues.perm & perm::WRITE == 0).map(|queues| queues.broker_name).collect()
    }

    async fn listed_queues(&self, address: &str, topic: &str) -> Option<Vec<QueueData>> {
        let header = RouteHeader { topic: topic.to_owned(), accept_standard_json_only: true };
        let query = Command::request(request::GET_ROUTEINFO_BY_TOPIC, header.to_ext());
        let answer = self.brokers.ask_name_server(address, query).await?;
        fastjson::parse::<TopicRouteData>(&answer.body).ok().map(|route| route.queue_datas)
    }

    /// Returns `None` unless the name server has no value for the topic, or the new one.
    async fn update_order_config(&self, address: &str, reshape: &Reshape, shapes: &Shapes) -> Option<()> {
        let ask = async |code: i32, value: &str| {
            let fields = [("namespace", ORDER_TOPIC_CONFIG), ("key", shapes.topic()), ("value", value)];
            self.brokers.ask_name_server(address, Command::request(code, fields.into_iter().collect())).await
        };
        let answer = ask(request::GET_KV_CONFIG, "").await?;
        if answer.code == response::QUERY_NOT_FOUND {
            return Some(());
        }
        let old = answer.ext.get("value")?;
        let new = order_config_after(&old, reshape, |broker| shapes.before(broker));
        (new == old || ask(request::PUT_KV_CONFIG, &new).await?.code == response::SUCCESS).then_some(())
    }
}

impl Shapes {
    fn are_listed_in(&self, listed: &[QueueData], closed: &[String]) -> bool {
        self.0.iter().all(|(broker, shape)| {
            listed.iter().any(|queues| {
                let sent = if queues.perm & perm::WRITE == 0 { 0 } else { queues.write_queue_nums };
                queues.broker_name == *broker
                    && queues.read_queue_nums == shape.topic.read_queues.cast_signed()
                    && (sent == 0 && closed.contains(broker) || sent == self.before(broker).cast_signed())
            })
        })
    }
}

/// Makes a change to a value such as `broker-a:4;broker-b:4`, which may leave out queues on purpose. `sent_queues` tells how many
/// a broker group has after the switch.
fn order_config_after(old: &str, reshape: &Reshape, sent_queues: impl Fn(&str) -> u32) -> String {
    let parse = |part: &str| {
        part.split_once(':').and_then(|(broker, count)| Some((broker.to_owned(), count.parse().ok()?)))
    };
    let listed: Vec<(String, u32)> = old.split(';').filter_map(parse).collect();
    let is_unlisted = |broker: &&String| listed.iter().all(|(name, _)| name != *broker);
    let unlisted = reshape.brokers.iter().filter(is_unlisted).map(|broker| (broker, 0));
    let count_after = |broker: &String, before: u32| {
        let others = || listed.iter().filter(|(name, _)| name != broker);
        let elsewhere = Elsewhere {
            brokers: others().map(|(name, _)| name).collect(),
            queues_max: others().map(|(_, count)| *count).max().unwrap_or(0),
        };
        match reshape.brokers.contains(broker) {
            true => reshape.queues_after(broker, before, &elsewhere).min(sent_queues(broker)),
            false => before,
        }
    };
    let all = listed.iter().map(|(broker, count)| (broker, *count)).chain(unlisted);
    let mut counts: Vec<_> = all.map(|(broker, before)| (broker, count_after(broker, before))).collect();
    if counts.iter().all(|(_, count)| *count == 0) {
        counts = reshape.brokers.iter().map(|broker| (broker, sent_queues(broker))).collect();
    }
    let parts =
        counts.iter().filter(|(_, count)| *count > 0).map(|(broker, count)| format!("{broker}:{count}"));
    parts.reduce(|all, part| all + ";" + &part).unwrap_or_else(|| old.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Aim;

    #[test]
    fn order_config_follows_each_kind_of_change_once() {
        let resize = Aim::Resize { topic: "T".into(), queues: 2 };
        let bequest = Aim::Bequeath { from: "b".into(), heir: "a".into() };
        for (old, aim, on_a_and_b, new) in [
            ("b:4;a:4;x:3", resize.clone(), [2, 2], "b:2;a:2;x:3"),
            ("a:4", resize, [2, 2], "a:2"),
            ("b:4", Aim::Spread { topic: "T".into(), to: ["a".into()].into() }, [4, 4], "b:4;a:4"),
            ("b:4", bequest.clone(), [4, 4], "b:4;a:4"),
            ("a:1;b:1", bequest, [4, 4], "a:1;b:1"),
            ("b:4;a:4", Aim::Leave("b".into()), [4, 0], "a:4"),
            ("b:4", Aim::Leave("b".into()), [3, 0], "a:3"),
        ] {
            let reshape = Reshape { id: 1, aim, brokers: ["a".into(), "b".into()].into(), keeps_order: true };
            let changed =
                |value| order_config_after(value, &reshape, |broker| on_a_and_b[usize::from(broker == "b")]);
            assert_eq!([old, new].map(changed), [new; 2], "{reshape:?}");
        }
    }
}
