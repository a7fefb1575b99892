//! Sends the producers of a topic to its new queues.
//!
//! A switch changes the permissions on two brokers. A producer that asks for the route between these changes would spread its keys
//! over both, and so break their order. So the topic first gets a value in `ORDER_TOPIC_CONFIG` that names the new queues, which
//! overrides the permissions in one step.

use std::time::Duration;

use anyhow::{Context, ensure};
use raftmq_message::java_properties;
use raftmq_message::kv::ORDER_TOPIC_CONFIG;
use raftmq_remoting::body::{QueueData, TopicRouteData};
use raftmq_remoting::codes::{request, response};
use tokio::time::{Instant, sleep};

use crate::brokers::{WRITE, settings_in};
use crate::cluster::{body_of, command, successful};
use crate::migration::{Migration, listed};

/// The setting with which a name server puts `ORDER_TOPIC_CONFIG` into routes.
const ORDERS_ROUTES: &str = "orderMessageEnable";
/// A broker registers a changed topic at once, and all topics every 30 s.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(45);
const REGISTRATION_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Migration<'_> {
    pub(crate) async fn switch(&mut self, topics: &[String]) -> anyhow::Result<()> {
        if !self.options.ignores_order {
            self.order_routes().await?;
        }
        let mut outcome = Ok(());
        for name in topics {
            outcome =
                self.switch_topic(name).await.with_context(|| format!("cannot switch the topic {name}"));
            if outcome.is_err() {
                break;
            }
        }
        self.save()?;
        outcome
    }

    async fn switch_topic(&mut self, name: &str) -> anyhow::Result<()> {
        let queues = self.writable_queues(name).await?;
        let now_ms = self.now_ms();
        let Some(topic) = self.record.topics.get_mut(name) else { return Ok(()) };
        if topic.before.order.is_some() && topic.after.order.is_none() {
            topic.after.order.clone_from(&queues);
        }
        // An undo that follows an interruption has to wait for the producers, too.
        topic.switched_ms.get_or_insert(now_ms);
        let after = topic.after.clone();
        let temporary = queues.filter(|_| !self.options.ignores_order);
        self.set_order(name, after.order.as_deref().or(temporary.as_deref())).await?;
        // A topic never lacks writable queues.
        let (opened, closed): (Vec<_>, Vec<_>) =
            after.permissions.iter().partition(|(_, permission)| **permission & WRITE != 0);
        for changes in [opened, closed] {
            for (broker, permission) in &changes {
                self.set_permission(broker, name, **permission).await?;
            }
            self.wait_for_routes(name, &changes).await?;
        }
        self.set_order(name, after.order.as_deref()).await?;
        let now_ms = self.now_ms();
        self.record.topics.get_mut(name).into_iter().for_each(|topic| topic.switched_ms = Some(now_ms));
        self.say(format!("topic {name} is switched to {}", listed(&self.new_brokers_of(name))))?;
        self.renew_if_due().await
    }

    /// Gives all topics their old permissions on the old brokers, without asking the new one, which may be down.
    pub(crate) async fn reopen_old_topics(&mut self) -> anyhow::Result<()> {
        for broker in self.record.from.clone() {
            self.topics.insert(broker.clone(), self.cluster.topics(&broker).await?);
        }
        for (name, topic) in self.record.topics.clone() {
            for (broker, permission) in &topic.before.permissions {
                if self.record.from.contains(broker) {
                    self.set_permission(broker, &name, *permission).await?;
                }
            }
            self.set_order(&name, topic.before.order.as_deref()).await?;
        }
        self.say(format!("{} takes sends again", listed(&self.record.from)))
    }

    /// Returns the queues that take a topic's sends after its switch, in the notation of `ORDER_TOPIC_CONFIG`.
    async fn writable_queues(&self, name: &str) -> anyhow::Result<Option<String>> {
        let after = &self.record.topics[name].after;
        let others = self.route(&self.cluster.name_servers[0], name).await?.into_iter();
        let others = others.filter(|queues| {
            !after.permissions.contains_key(&queues.broker_name) && queues.perm & WRITE != 0
        });
        let own = after.permissions.keys().filter(|broker| after.is_writable_on(broker));
        let own =
            own.filter_map(|broker| Some((broker.clone(), self.topic_on(broker, name)?.write_queue_nums)));
        let mut queues: Vec<_> =
            own.chain(others.map(|queues| (queues.broker_name, queues.write_queue_nums))).collect();
        // Java clients sort the queues of a route in this way.
        queues.sort_unstable();
        let queues: Vec<_> = queues.iter().map(|(broker, count)| format!("{broker}:{count}")).collect();
        Ok((!queues.is_empty()).then(|| queues.join(";")))
    }

    pub(crate) async fn route(&self, name_server: &str, name: &str) -> anyhow::Result<Vec<QueueData>> {
        match self
            .cluster
            .call(name_server, command(request::GET_ROUTEINFO_BY_TOPIC, [("topic", name)]))
            .await?
        {
            answer if answer.code == response::TOPIC_NOT_EXIST => Ok(Vec::new()),
            answer => Ok(body_of::<TopicRouteData>(name_server, answer)?.queue_datas),
        }
    }

    /// Waits until every name server knows whether these brokers take a topic's sends.
    async fn wait_for_routes(&self, name: &str, permissions: &[(&String, &i32)]) -> anyhow::Result<()> {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        for addr in &self.cluster.name_servers {
            loop {
                let route = self.route(addr, name).await?;
                let is_writable = |broker: &str| {
                    route.iter().any(|queues| queues.broker_name == broker && queues.perm & WRITE != 0)
                };
                let Some((broker, _)) = permissions
                    .iter()
                    .find(|(broker, wanted)| is_writable(broker) != (**wanted & WRITE != 0))
                else {
                    break;
                };
                ensure!(
                    Instant::now() < deadline,
                    "{broker} does not register at {addr}: configure that broker with all name \
                         servers"
                );
                sleep(REGISTRATION_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Sets or removes a topic's value in `ORDER_TOPIC_CONFIG`.
    async fn set_order(&self, name: &str, queues: Option<&str>) -> anyhow::Result<()> {
        let request = match queues {
            Some(queues) => command(
                request::PUT_KV_CONFIG,
                [("namespace", ORDER_TOPIC_CONFIG), ("key", name), ("value", queues)],
            ),
            None => command(request::DELETE_KV_CONFIG, [("namespace", ORDER_TOPIC_CONFIG), ("key", name)]),
        };
        self.cluster.tell_name_servers(request).await
    }

    /// Makes the name servers put `ORDER_TOPIC_CONFIG` into routes.
    async fn order_routes(&mut self) -> anyhow::Result<()> {
        let mut unordered = Vec::new();
        for addr in &self.cluster.name_servers {
            let answer = self.cluster.call(addr, command(request::GET_NAMESRV_CONFIG, [])).await?;
            if settings_in(&answer).get(ORDERS_ROUTES).is_none_or(|value| value != "true") {
                unordered.push(addr.clone());
            }
        }
        self.record.ordering_name_servers.extend(unordered.clone());
        self.save()?;
        for addr in unordered {
            let answer = self.cluster.call(&addr, ordering_request(true)).await?;
            if let Err(error) = successful(&addr, answer) {
                self.record.ordering_name_servers.remove(&addr);
                self.say(format!(
                    "if a producer asks for the route of a topic while that topic is being switched, \
                         its messages may get out of order: {error}"
                ))?;
            }
        }
        Ok(())
    }

    /// Turns off again what [`Self::order_routes`] has turned on.
    pub(crate) async fn restore_name_servers(&mut self) -> anyhow::Result<()> {
        for addr in &self.record.ordering_name_servers {
            successful(addr, self.cluster.call(addr, ordering_request(false)).await?)?;
        }
        self.record.ordering_name_servers.clear();
        self.save()
    }
}

fn ordering_request(is_on: bool) -> raftmq_remoting::Command {
    command(request::UPDATE_NAMESRV_CONFIG, []).with_body(java_properties::write([(ORDERS_ROUTES, is_on)]))
}
