//! `raftmq restore --topic`: sends a topic's messages from a backup to the same queues of a running group.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use raftmq_api::text::counted;
use raftmq_api::text::one_line;
use raftmq_api::{ChangeTopic, CreateTopic, GetTopic, ProblemKind, Service, TopicPermission, split_answer};
use raftmq_broker::queue::copies::resent_properties;
use raftmq_broker::state::{MESSAGE_TYPE, MessageType, Topic, perm};
use raftmq_client::{
    Client, ClientConfig, Message, MessageExt, MessageQueue, Producer, PullConsumer, PullOptions,
};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::{is_retry_queue, is_system_topic};
use raftmq_world::World;
use tokio::time::{Instant, sleep};

use super::source::BackupLog;
use super::topic_history::{self, TopicMessages};
use crate::cli::operations::terminal::with_progress;
use crate::cli::target::TargetArgs;
use crate::http_client::remote::RemoteService;
use crate::output::print_line;

/// Messages of about this size are read, and then sent to their queues at the same time.
const ROUND_BYTES: usize = 16 << 20;
/// This many queues have a message in flight.
const QUEUES_AT_ONCE: usize = 64;
/// The name servers have this long to learn of the topic.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args, Clone, Debug)]
pub(super) struct TopicArgs {
    /// Restore only this topic, by sending its messages to the running broker group. The topic keeps its settings, its queues and the
    /// order of its messages
    #[arg(long, conflicts_with_all = ["dir", "id", "raft", "as_copy"])]
    topic: Option<String>,
    /// With --topic: restore the topic under this name. Default: its old name
    #[arg(long, value_name = "TOPIC", conflicts_with = "dir")]
    into: Option<String>,
    /// With --topic: store all restored messages after the messages that the topic has now
    #[arg(long, conflicts_with = "dir")]
    append: bool,
    #[command(flatten)]
    target: TargetArgs,
    /// With --topic: name servers as host:port;host:port. Default: the name servers of the node that the command connects to
    #[arg(long, value_name = "LIST", conflicts_with = "dir")]
    namesrv: Option<String>,
}

/// The number of messages in each queue.
type QueueCounts = BTreeMap<i32, u64>;

/// The topic in the running group.
struct Target {
    service: RemoteService,
    client: Client,
    consumer: PullConsumer,
    broker: String,
    topic: String,
}

pub(super) async fn run(
    args: &TopicArgs,
    backup: &BackupLog,
    before_entry: Option<u64>,
    world: World,
) -> anyhow::Result<()> {
    let name = args.topic.as_deref().context("cannot tell what to restore: name --dir or --topic")?;
    let target = Target::connect(args, name, &backup.manifest.broker_name, world).await?;
    if backup.manifest.has_archive {
        print_line(
            "messages that are only in the archive are left out of the restore. To read these messages, \
             run `raftmq log archived`",
        )?;
    }
    let finding = Box::pin(topic_history::find(backup, name, before_entry));
    let incarnation = with_progress(finding, || "Reading the backup".to_owned()).await?;
    let settings = incarnation
        .settings
        .as_ref()
        .context("cannot restore the topic, because the backup does not contain the topic's settings")?;
    let messages = || TopicMessages::new(backup, name, &incarnation);
    let queues = incarnation.queues.max(settings.queues());
    let is_new = target.create(queues).await?;
    if settings.is_parent() && args.append && !is_new {
        target.check_may_become_parent(name).await?;
    }
    let present_queues = target.wait_for_route().await?;
    let restored = if args.append {
        QueueCounts::new()
    } else {
        target.count_restored(queues.max(present_queues), messages()?).await?
    };
    let skipped: u64 = restored.values().sum();
    let keeps_settings = args.append && !is_new || present_queues > queues;
    if skipped < incarnation.messages {
        let queues = Some(queues.max(present_queues));
        // A message enters its lite topic only if its topic is a parent by then.
        let attributes = Vec::from_iter(settings.is_parent().then(parent_attribute));
        let open = ChangeTopic { read_queues: queues, write_queues: queues, attributes, ..target.change() };
        target.service.execute(open.into()).await?;
        let sent = AtomicU64::new(skipped);
        let progress =
            || format!("{} of {} messages are restored", sent.load(Ordering::Relaxed), incarnation.messages);
        let remedy = if args.append {
            "if you run this command again, it appends all messages again"
        } else {
            "another run continues"
        };
        let sending = Box::pin(target.send_all(messages()?, restored, &sent));
        with_progress(sending, progress).await.with_context(|| format!("{}, and {remedy}", progress()))?;
    }
    // The permission and the type of messages come last, as they may forbid the sends.
    if keeps_settings {
        target.report_other_attributes(settings).await?;
    } else {
        // Queues that the topic had lost before its deletion have got their messages back too.
        let read_queues = if queues > settings.queues() { queues } else { settings.read_queues };
        target.apply(&Topic { read_queues, ..Topic::clone(settings) }).await?;
    }
    let sent = counted(incarnation.messages - skipped, "message");
    let before = if skipped > 0 { format!("; it had {skipped} already") } else { String::new() };
    print_line(format_args!("{} on {} is restored with {sent}{before}", target.topic, target.broker))?;
    if incarnation.in_light_queues > 0 {
        let listed = counted(incarnation.in_light_queues, "message");
        print_line(format_args!(
            "light queues are not restored, so their consumers do not get {listed} of the backup"
        ))?;
    }
    print_line(
        "delayed messages that were still waiting, and transactions that were still open, are not restored",
    )?;
    Ok(print_line("consumer groups do not get their offsets back: see `raftmq offset reset --help`")?)
}

/// Returns the attribute that makes a topic a parent of lite topics.
fn parent_attribute() -> String {
    format!("{MESSAGE_TYPE}={}", MessageType::Lite.name())
}

impl Target {
    async fn connect(args: &TopicArgs, name: &str, broker: &str, world: World) -> anyhow::Result<Self> {
        let topic = args.into.as_deref().unwrap_or(name).to_owned();
        ensure!(
            !is_system_topic(&topic) && !is_retry_queue(&topic),
            "cannot restore into this topic, because the broker writes {topic} itself: name another topic \
             with --into"
        );
        let target = args.target.resolve(&world)?;
        let name_servers = target.name_servers(args.namesrv.as_deref()).await?;
        let world = target.world;
        let service = RemoteService::new(world.network.clone(), target.addresses);
        let client = Client::new(ClientConfig { world, ..ClientConfig::new(&name_servers) });
        client
            .cluster_info()
            .await
            .context("cannot query the name servers: name the broker group's name servers with --namesrv")?;
        let consumer = PullConsumer::new(client.clone(), "TOOLS_CONSUMER")?;
        Ok(Self { service, client, consumer, broker: broker.to_owned(), topic })
    }

    fn queue(&self, queue_id: i32) -> MessageQueue {
        MessageQueue { topic: self.topic.clone(), broker_name: self.broker.clone(), queue_id }
    }

    fn change(&self) -> ChangeTopic {
        ChangeTopic { topic: self.topic.clone(), broker: Some(self.broker.clone()), ..ChangeTopic::default() }
    }

    /// Creates the topic, or returns false if it exists.
    async fn create(&self, queues: u32) -> anyhow::Result<bool> {
        let ChangeTopic { topic, broker, .. } = self.change();
        let new = CreateTopic { topic, broker, queues: Some(queues), ..CreateTopic::default() };
        match self.service.execute(new.into()).await {
            Ok(_) => Ok(true),
            Err(problem) if problem.kind == ProblemKind::Exists => Ok(false),
            Err(problem) => Err(problem.into()),
        }
    }

    /// Fails if the topic is in use for other messages than those of lite topics. A topic without a type that has the name from
    /// the backup is the parent itself, which a producer has created again.
    async fn check_may_become_parent(&self, old_name: &str) -> anyhow::Result<()> {
        let topic = &self.topic;
        let config = self.config().await?;
        ensure!(
            config
                .attributes
                .get(MESSAGE_TYPE)
                .map_or(topic == old_name, |kind| kind == MessageType::Lite.name()),
            "cannot restore the lite topics, because {topic} is not a parent of lite topics. Restore --into a \
             new topic, or first run `raftmq topic change {topic} --attribute {}`",
            parent_attribute()
        );
        Ok(())
    }

    async fn config(&self) -> anyhow::Result<raftmq_api::TopicConfig> {
        let Self { topic, broker, .. } = self;
        let answer = self.service.execute(GetTopic { topic: topic.clone() }.into()).await?;
        let configs = split_answer::<raftmq_api::Topic>(&answer)?.0.configs;
        let config = configs.into_iter().find(|config| config.broker == *broker);
        config.with_context(|| format!("{broker} does not report the settings of {topic}: try again"))
    }

    /// The operator decides about these, because a shorter retention or another type would hit the present messages and producers.
    async fn report_other_attributes(&self, settings: &Topic) -> anyhow::Result<()> {
        let present = self.config().await.map(|config| config.attributes).unwrap_or_default();
        for (name, value) in
            settings.attributes.iter().filter(|(name, value)| present.get(*name) != Some(value))
        {
            let attribute = one_line(format!("{name}={value}"));
            print_line(format_args!(
                "warning: {} keeps its present settings, but had {attribute} in the backup: set that with `raftmq topic change --attribute`",
                self.topic
            ))?;
        }
        Ok(())
    }

    async fn apply(&self, settings: &Topic) -> anyhow::Result<()> {
        let change = ChangeTopic {
            read_queues: Some(settings.read_queues),
            write_queues: Some(settings.write_queues),
            permission: Some(match settings.perm & (perm::READ | perm::WRITE) {
                0 => TopicPermission::None,
                perm::READ => TopicPermission::Read,
                perm::WRITE => TopicPermission::Write,
                _ => TopicPermission::Both,
            }),
            ordered: Some(settings.order),
            attributes: settings.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            ..self.change()
        };
        self.service
            .execute(change.into())
            .await
            .context("the messages are restored, but not the settings of the topic")?;
        Ok(())
    }

    /// Returns the topic's number of queues once the name servers know it.
    async fn wait_for_route(&self) -> anyhow::Result<u32> {
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(routed) = self.client.routes().get(&self.topic).await
                && let Some(own) = routed.route.queues.iter().find(|own| own.broker_name == self.broker)
            {
                return Ok(own.read_queues.max(own.write_queues));
            }
            sleep(ROUTE_POLL_INTERVAL).await;
            self.client.routes().refresh_all().await;
        }
        bail!(
            "the name servers do not list the topic {} on the broker {}: check --namesrv",
            self.topic,
            self.broker
        )
    }

    /// Returns how far an earlier run came. Each queue must end with the backup's message of that place.
    async fn count_restored(
        &self,
        queues: u32,
        mut messages: TopicMessages<'_>,
    ) -> anyhow::Result<QueueCounts> {
        let mut counts = QueueCounts::new();
        for id in 0..queues.cast_signed() {
            counts.insert(id, self.client.max_offset(&self.queue(id)).await?.try_into()?);
        }
        let mut unchecked = counts.clone();
        unchecked.retain(|_, count| *count > 0);
        while !unchecked.is_empty()
            && let Some(old) = messages.next().await?
        {
            let Some(remaining) = unchecked.get_mut(&old.queue_id) else { continue };
            *remaining -= 1;
            if *remaining == 0 {
                let offset = counts[&old.queue_id].cast_signed() - 1;
                if !self.has_at(&old, offset).await? {
                    break;
                }
                unchecked.remove(&old.queue_id);
            }
        }
        ensure!(
            unchecked.is_empty(),
            "cannot restore the topic: {} has other messages than the backup, because some were sent, \
             became due or expired. Restore --into another topic, or --append after the existing messages",
            self.topic
        );
        Ok(counts)
    }

    /// Returns true if the message's queue has a copy of it at this offset.
    async fn has_at(&self, old: &MessageExt, offset: i64) -> anyhow::Result<bool> {
        let queue = self.queue(old.queue_id);
        let options = PullOptions { max_messages: 1, ..PullOptions::default() };
        let pulled = self.consumer.pull(&queue, offset, options).await.with_context(|| {
            format!(
                "queue {} has messages already, and this command cannot compare these messages with the \
                 backup",
                old.queue_id
            )
        })?;
        Ok(pulled.messages.first().is_some_and(|new| {
            (old.sys_flag & sys_flag::COMPRESSED != 0 || new.body == old.body)
                && (old.message_id.is_none() || new.message_id == old.message_id)
        }))
    }

    /// Sends all messages but the first `skipped` of each queue. A queue gets one message at a time.
    async fn send_all(
        &self,
        mut messages: TopicMessages<'_>,
        mut skipped: QueueCounts,
        sent: &AtomicU64,
    ) -> anyhow::Result<()> {
        let producer = &Producer::new(self.client.clone(), "raftmq-restore")?;
        let ends = &Mutex::new(skipped.clone());
        loop {
            let mut round = BTreeMap::<i32, Vec<MessageExt>>::new();
            let mut bytes = 0;
            while bytes < ROUND_BYTES
                && let Some(old) = messages.next().await?
            {
                if let Some(remaining @ 1..) = skipped.get_mut(&old.queue_id) {
                    *remaining -= 1;
                    continue;
                }
                bytes += size_of::<MessageExt>() + old.body.len() + old.properties.len();
                round.entry(old.queue_id).or_default().push(old);
            }
            if round.is_empty() {
                return Ok(());
            }
            let send_queue = |(id, copies): (i32, Vec<MessageExt>)| async move {
                for old in copies {
                    let stored =
                        producer.send_stored_to(&self.copy_of(&old), old.sys_flag, &self.queue(id)).await?;
                    let end = ends.lock().insert(id, stored.queue_offset.cast_unsigned() + 1);
                    if let Some(expected) = end.map(u64::cast_signed).filter(|end| *end < stored.queue_offset)
                    {
                        ensure!(
                            !self.has_at(&old, expected).await?,
                            "a second run of this command is restoring this topic at the same time, so \
                             queue {id} has a duplicate message: wait until the other run ends"
                        );
                        tracing::warn!(
                            "queue {id} has received other messages between the restored messages"
                        );
                    }
                    sent.fetch_add(1, Ordering::Relaxed);
                }
                anyhow::Ok(())
            };
            stream::iter(round).map(Ok).try_for_each_concurrent(QUEUES_AT_ONCE, send_queue).await?;
        }
    }

    /// Returns a message that is stored at once, as the delay or the transaction of the old one is over.
    fn copy_of(&self, old: &MessageExt) -> Message {
        let mut copy = Message::new(self.topic.as_str(), old.body.clone());
        copy.flag = old.flag;
        let kept = resent_properties(&old.properties, old.sys_flag);
        kept.fold(copy, |copy, (name, value)| copy.with_property(name, value))
    }
}
