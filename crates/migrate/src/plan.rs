//! Chooses the brokers and topics of a migration, and says what will be done.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use raftmq_message::kv::ORDER_TOPIC_CONFIG;
use raftmq_remoting::body::{ClusterInfo, KvTable, LEADER_BROKER_ID};
use raftmq_remoting::codes::{request, response};

use crate::brokers::{Table, WRITE};
use crate::cluster::{body_of, command};
use crate::findings::Findings;
use crate::migration::{Migration, listed};
use crate::record::{TopicMove, TopicSetup};

impl Migration<'_> {
    /// Puts the brokers into a new record, or checks that the options agree with an existing one.
    pub(crate) async fn choose_brokers(&mut self) -> anyhow::Result<()> {
        let (old, new) = (&self.options.old_brokers, &self.options.new_broker);
        if !self.record.from.is_empty() {
            let agrees = (old.is_empty() || *old == self.record.from)
                && new.as_ref().is_none_or(|new| self.record.to.contains(new));
            let (path, from, to) =
                (self.options.record.display(), listed(&self.record.from), listed(&self.record.to));
            ensure!(
                agrees,
                "{path} has a running migration from {from} to {to}: finish it, or name another file with --record"
            );
            return Ok(());
        }
        let brokers = self.cluster.brokers();
        let names: BTreeSet<_> = brokers.iter().map(|(name, _)| name.clone()).collect();
        if let Some(unknown) = old.iter().chain(new).find(|name| !names.contains(*name)) {
            bail!(
                "there is no broker {unknown} at the name servers. The name servers list these brokers: {}",
                listed(&names)
            );
        }
        let new = match new {
            Some(new) => new.clone(),
            None => self.only_raftmq_group(names.difference(old)).await?,
        };
        ensure!(!old.contains(&new), "{new} cannot be both an old broker and the new one");
        let others = brokers.iter().filter(|(name, _)| *name != new);
        let clusters: BTreeSet<_> = others.clone().map(|(_, cluster)| cluster).collect();
        ensure!(
            !clusters.is_empty(),
            "there is nothing to migrate, because {new} is the only broker at the name servers: \
                 start the new broker group with the addresses of these name servers in --namesrv"
        );
        ensure!(
            !old.is_empty() || clusters.len() == 1,
            "the name servers list several clusters ({}): choose the old brokers with --brokers",
            listed(clusters)
        );
        self.record.from =
            if old.is_empty() { others.map(|(name, _)| name.clone()).collect() } else { old.clone() };
        self.record.to = [new].into();
        Ok(())
    }

    async fn only_raftmq_group(&self, candidates: impl Iterator<Item = &String>) -> anyhow::Result<String> {
        let mut groups = Vec::new();
        for name in candidates {
            if self.cluster.runtime_info(name).await?.contains_key("raftRole") {
                groups.push(name.clone());
            }
        }
        match &groups[..] {
            [group] => Ok(group.clone()),
            [] => bail!(
                "cannot find a destination RaftMQ broker group. Name one with --to, or start one with the \
                 old name servers in --namesrv and a --broker-name that no old broker has"
            ),
            _ => bail!(
                "cannot tell which broker group to move to, because there are several RaftMQ broker \
                 groups ({}): choose the destination with --to",
                listed(&groups)
            ),
        }
    }

    /// Adds the chosen topics to the record, with their present settings. Topics that it has already stay as they are.
    pub(crate) async fn add_topics(&mut self) -> anyhow::Result<()> {
        let mut topics = self.application_topics();
        if let Some(unknown) = self.options.topics.difference(&topics).next() {
            bail!(
                "cannot migrate {unknown}, because it is a system topic or does not exist on {}",
                listed(&self.record.from)
            );
        }
        topics.retain(|name| {
            !self.record.topics.contains_key(name)
                && (self.options.topics.is_empty() || self.options.topics.contains(name))
        });
        let mut orders = self.order_settings().await?;
        for name in topics {
            let topic = self.move_of(&name, orders.remove(&name));
            self.record.topics.insert(name, topic);
        }
        Ok(())
    }

    fn move_of(&self, name: &str, order: Option<String>) -> TopicMove {
        let (mut before, mut after, mut granted) =
            (TopicSetup { order, ..TopicSetup::default() }, TopicSetup::default(), 0);
        for (broker, config) in self.old_copies(name) {
            before.permissions.insert(broker.to_owned(), config.perm);
            after.permissions.insert(broker.to_owned(), config.perm & !WRITE);
            granted |= config.perm;
        }
        for broker in &self.record.to {
            let permission = self.topic_on(broker, name).map_or(granted & !WRITE, |config| config.perm);
            before.permissions.insert(broker.clone(), permission);
            after.permissions.insert(broker.clone(), permission | granted);
        }
        TopicMove { before, after, ..TopicMove::default() }
    }

    /// Returns the namespace `ORDER_TOPIC_CONFIG`. All name servers have to answer, because a switch needs all of them.
    async fn order_settings(&self) -> anyhow::Result<Table> {
        let mut orders = Table::new();
        for addr in &self.cluster.name_servers {
            let answer = self
                .cluster
                .call(addr, command(request::GET_KVLIST_BY_NAMESPACE, [("namespace", ORDER_TOPIC_CONFIG)]))
                .await?;
            if answer.code != response::QUERY_NOT_FOUND {
                orders.extend(body_of::<KvTable>(addr, answer)?.table);
            }
        }
        Ok(orders)
    }

    /// Refuses a new broker that some name server does not know with its leader. A switch waits for every name server, and
    /// would fail after its first changes.
    pub(crate) async fn check_registrations(&self, findings: &mut Findings) -> anyhow::Result<()> {
        for addr in &self.cluster.name_servers {
            let answer = self.cluster.call(addr, command(request::GET_BROKER_CLUSTER_INFO, [])).await?;
            let known = body_of::<ClusterInfo>(addr, answer)?.broker_addr_table;
            for broker in &self.record.to {
                let has_leader = known
                    .get(broker)
                    .is_some_and(|members| members.broker_addrs.contains_key(&LEADER_BROKER_ID));
                // A name server lets a follower stand in for a missing leader, but only a leader registers topics. Most
                // brokers have a topic with their own name.
                let has_topics = self.topic_on(broker, broker).is_none()
                    || self.route(addr, broker).await?.iter().any(|queues| queues.broker_name == *broker);
                if !has_leader || !has_topics {
                    findings.refuse(format!(
                        "the leader of {broker} does not register at the name server {addr}: give every \
                         node of {broker} all name servers in `namesrv`, or try again if an election is \
                         running"
                    ));
                }
            }
        }
        Ok(())
    }

    pub(crate) async fn print_plan(&self, findings: &mut Findings) -> anyhow::Result<()> {
        let (from, to, topics) =
            (listed(&self.record.from), listed(&self.record.to), self.topics_to_switch());
        self.say(format!("from {from} to {to}"))?;
        for broker in &self.record.to {
            if self.refuses_sends(broker).await? {
                self.say(format!("let {broker} take sends again (brokerPermission=6)"))?;
            }
            let groups: Vec<_> = self.missing_groups(broker).await?.into_keys().collect();
            if !groups.is_empty() {
                self.say(format!("copy the consumer groups {}", listed(&groups)))?;
            }
            let modes = self.missing_modes(broker, &topics).await?;
            let groups: BTreeSet<_> = modes.iter().map(|mode| &mode.consumer_group).collect();
            if !groups.is_empty() {
                self.say(format!("copy the request modes of {}", listed(groups)))?;
            }
        }
        self.print_users(findings).await?;
        for name in &topics {
            self.print_topic(name).await?;
        }
        if topics.is_empty() {
            return self.say("no topic is left to switch");
        }
        let seconds = self.options.route_time.as_secs();
        self.say(format!("wait {seconds} s for consumers to find the new queues, then make each topic writable on {to} and read-only on {from}"))?;
        self.say(match self.options.ignores_order {
            true => "orderly consumers may get newer messages before older ones",
            false => {
                "meanwhile, set orderMessageEnable on the name servers, and hold orderly consumers back \
                 until they have read the old queues"
            }
        })
    }

    async fn print_topic(&self, name: &str) -> anyhow::Result<()> {
        let readers = self.old_readers(name).await?;
        let readers = if readers.is_empty() {
            "no consumer group has offsets in it".to_owned()
        } else {
            format!("read by {}", listed(&readers))
        };
        for broker in &self.record.to {
            let action = match self.topic_on(broker, name) {
                None => format!("create it read-only with {} queues", self.new_topic(name).read_queue_nums),
                Some(config) if config.perm & WRITE == 0 => {
                    format!("use its {} queues on {broker}", config.write_queue_nums)
                }
                Some(_) => format!(
                    "{broker} already accepts messages for this topic, so messages with the same key may \
                     move to other queues and arrive out of order"
                ),
            };
            self.say(format!("topic {name}: {action}; {readers}"))?;
        }
        Ok(())
    }
}
