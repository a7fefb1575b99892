//! The subcommands for topics, groups, messages and the other objects of a cluster. Most take their flags and their help
//! from the operation's struct.
//!
//! | module | content |
//! |---|---|
//! | `layout` | shows the plan and the progress of a change of the layout |
//! | `target_layout` | runs the changes that lead to a number of nodes and a list of broker groups |

mod layout;
mod target_layout;

use clap::{Args, Subcommand};
use raftmq_api::table::{Cell, Table};
use raftmq_api::text::{counted, quoted};
use raftmq_api::*;
use raftmq_message::properties::names;
use raftmq_message::topic::dlq_topic;
use raftmq_world::World;
use serde_json::json;

use self::target_layout::TargetLayout;
use crate::cli::operations::details;
use crate::cli::operations::operator::{CommonArgs, Operator, print_json};
use crate::cli::operations::terminal::{local_to_utc_ms, note, note_times};
use crate::cli::receive::{self, ReceiveArgs};
use crate::cli::send::{self, SendArgs};
use crate::cli::target::TargetArgs;

// A subcommand with the flags that all share.
#[derive(Args, Clone, Debug)]
pub(crate) struct With<T: Subcommand> {
    #[command(subcommand)]
    verb: T,
    #[command(flatten)]
    common: CommonArgs,
}

// An operation with the flags that all share.
#[derive(Args, Clone, Debug)]
pub(crate) struct Flags<T: Args> {
    #[command(flatten)]
    operation: T,
    #[command(flatten)]
    common: CommonArgs,
}

impl<T: Args> Flags<T> {
    /// `addresses` are used if the flags name none.
    fn operator(&self, addresses: &[String], world: &World) -> anyhow::Result<Operator> {
        let target = self.common.target.or_addresses(addresses);
        Operator::new(&CommonArgs { target, ..self.common.clone() }, world)
    }
}

impl<T: Args + Operation> Flags<T> {
    async fn run(&self, addresses: &[String], world: &World) -> anyhow::Result<()> {
        self.operator(addresses, world)?.run(self.operation.clone()).await
    }
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum Noun {
    /// List, show, create, change, resize or delete topics, or spread a topic over broker groups
    Topic(With<TopicVerb>),
    /// List, show, create, change or delete consumer groups, or find out why a consumer group lags
    Group(With<GroupVerb>),
    /// Send, receive, list, search for, show, skip or resend messages
    #[command(subcommand)]
    Message(MessageVerb),
    /// Show, reset, copy or delete the offsets of a consumer group
    Offset(With<OffsetVerb>),
    /// List, resend or delete the dead letters of a consumer group
    Dlq(With<DeadLetterVerb>),
    /// List or cancel delayed messages
    Delay(With<DelayVerb>),
    /// List, commit or roll back open transactions
    Transaction(With<TransactionVerb>),
    /// List the connected producers and consumers
    Client(With<ClientVerb>),
    /// List or change the settings of a running cluster
    Settings(With<SettingsVerb>),
    /// Show the archive of old messages, or make a restored broker group the owner of the original broker group's archive
    Archive(With<ArchiveVerb>),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TopicVerb {
    List(ListTopics),
    Show(GetTopic),
    Children(ListLiteTopics),
    /// Create a topic
    Create {
        #[command(flatten)]
        new: CreateTopic,
        #[command(flatten)]
        attributes: TopicAttributes,
    },
    /// Change a topic. Values that you leave out do not change
    Change {
        /// The number of queues on each broker group, for both reading and writing
        #[arg(long, conflicts_with_all = ["read_queues", "write_queues"])]
        queues: Option<u32>,
        #[command(flatten)]
        change: ChangeTopic,
        #[command(flatten)]
        attributes: TopicAttributes,
    },
    /// Change the number of a topic's queues. Messages that the producer assigns to queues by the same sharding key stay in order
    Resize(Detachable<ResizeTopic>),
    /// Extend a topic to more broker groups, and keep the order of messages that have the same sharding key
    Spread(Detachable<SpreadTopic>),
    Delete(DeleteTopic),
}

// A change of the layout, for a noun that has the shared flags itself.
#[derive(Args, Clone, Debug)]
pub(crate) struct Detachable<T: Args> {
    #[command(flatten)]
    operation: T,
    /// Return as soon as the change has begun
    #[arg(long)]
    detach: bool,
}

impl<T: Args + Operation> Detachable<T> {
    async fn run(self, common: CommonArgs, world: &World) -> anyhow::Result<()> {
        LayoutFlags { detach: self.detach, flags: Flags { operation: self.operation, common } }
            .run(&[], world)
            .await
    }
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum GroupVerb {
    List(ListGroups),
    Show(GetGroup),
    Retries(ListRetries),
    Mode(SetRequestMode),
    InFlight(ListInFlight),
    /// Deliver a message again at once, although a consumer has popped it and has not acknowledged it yet
    Release(LeaseArgs),
    /// Acknowledge a popped message without asking its consumer. Unlike `message skip`, this keeps no dead letter
    #[command(alias = "ack")]
    Acknowledge(LeaseArgs),
    Create(CreateGroup),
    Change(ChangeGroup),
    /// Stop delivering messages to a consumer group; short for `group change --paused true`
    Pause {
        group: String,
    },
    /// Deliver messages to a paused consumer group again
    Resume {
        group: String,
    },
    /// The same as `offset reset`
    #[command(hide = true)]
    Reset(ResetArgs),
    DiscardDeferred(DiscardDeferred),
    ForgetStopped(ForgetStopped),
    Delete(DeleteGroup),
}

// Names a queue as lists show it, or by its number.
#[derive(Args, Clone, Debug)]
pub(crate) struct QueueArg {
    /// Only this queue, such as broker-a/0. If you give only a queue number, the queue with that number is used on each broker group
    #[arg(long, value_name = "BROKER/QUEUE")]
    queue: Option<String>,
}

impl QueueArg {
    /// Returns the number of the queue, and sets `broker` if the flag names one.
    fn select(self, broker: &mut Option<String>) -> Result<Option<u32>, Problem> {
        let Some(text) = self.queue else { return Ok(None) };
        let invalid = |reason| ProblemKind::Invalid.with(format!("--queue {} {reason}", quoted(&text)));
        let parts = text.rsplit_once('/');
        if parts.is_some_and(|(name, _)| broker.get_or_insert_with(|| name.to_owned()) != name) {
            return Err(invalid("names a different broker group than --broker does: leave out --broker"));
        }
        let number = parts.map_or(&*text, |(_, number)| number).parse();
        number.map(Some).map_err(|_| invalid("is not of the form BROKER/QUEUE, as in broker-a/0"))
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    reset: ResetOffsets,
    #[command(flatten)]
    queue: QueueArg,
}

impl ResetArgs {
    fn request(mut self) -> Result<Request, Problem> {
        self.reset.queue = self.queue.select(&mut self.reset.broker)?;
        Ok(self.reset.into())
    }
}

// Names a message in flight.
#[derive(Args, Clone, Debug)]
pub(crate) struct LeaseArgs {
    group: String,
    /// The topic, as `group in-flight` shows it
    topic: String,
    /// BROKER/QUEUE/OFFSET
    position: String,
}

impl LeaseArgs {
    fn request(self, end: LeaseEnd) -> Result<Request, Problem> {
        let (broker, queue, offset) = parse_position(&self.position)?;
        Ok(EndLease { group: self.group, topic: self.topic, broker: broker.to_owned(), queue, offset, end }
            .into())
    }
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum MessageVerb {
    /// Send one message, or one for each line of a file
    Send(SendArgs),
    /// Print a topic's messages, one per line
    Receive(ReceiveArgs),
    /// List the messages of a topic or a queue. The list begins with the newest message, or at the position in --from
    List {
        #[command(flatten)]
        queue: QueueArg,
        #[command(flatten)]
        flags: Flags<ListMessages>,
    },
    /// Find the newest messages that have the given key or id
    Search(Flags<SearchMessages>),
    /// Show what happened to the messages that have the given key or id: delays, delivery attempts, dead letters and resends
    Timeline(Flags<SearchMessages>),
    /// Show a message with its body, its properties, its consumer groups and its timeline
    Show {
        #[command(flatten)]
        message: MessageArgs,
        /// Print only the body. Unless the output is a terminal, the bytes are printed unchanged
        #[arg(long, conflicts_with_all = ["json", "csv"])]
        body: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Send a copy of a stored message to its topic again, for all consumer groups, or deliver it to one consumer group again
    Resend {
        #[command(flatten)]
        message: MessageArgs,
        /// Deliver the message only to this consumer group
        #[arg(long)]
        group: Option<String>,
        /// With --group: only show what would change
        #[arg(long, requires = "group")]
        preview: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Skip one message for one consumer group, and keep it as a dead letter
    Skip {
        #[command(flatten)]
        message: MessageArgs,
        /// The consumer group. The message must be in flight, or be the next one that the consumer group gets from its queue
        #[arg(long)]
        group: String,
        /// Only show what would change
        #[arg(long)]
        preview: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
}

// Names a stored message.
#[derive(Args, Clone, Debug)]
pub(crate) struct MessageArgs {
    topic: String,
    /// BROKER/QUEUE/OFFSET, as lists show it
    position: String,
}

impl MessageArgs {
    fn query(self) -> Result<GetMessage, Problem> {
        let (broker, queue, offset) = parse_position(&self.position)?;
        Ok(GetMessage { topic: self.topic, broker: broker.to_owned(), queue, offset })
    }
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum OffsetVerb {
    /// List a consumer group's offset and lag in each queue
    Show {
        group: String,
    },
    /// Move the offsets of a consumer group in a topic. The consumers may keep running
    Reset(ResetArgs),
    Copy(CopyOffsets),
    Delete(DeleteOffsets),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum DeadLetterVerb {
    List(ListDeadLetters),
    Resend(ResendDeadLetters),
    /// Delete all dead letters of a consumer group. The dead-letter topic keeps its attributes
    Delete {
        group: String,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum DelayVerb {
    List(ListDelayed),
    Cancel(CancelDelayed),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum TransactionVerb {
    List(ListTransactions),
    /// Commit a transaction without asking its producer
    Commit {
        /// The position of the transaction, in the form BROKER/OFFSET, as `raftmq transaction list` shows it
        position: String,
    },
    /// Roll a transaction back without asking its producer
    Rollback {
        /// The position of the transaction, in the form BROKER/OFFSET, as `raftmq transaction list` shows it
        position: String,
    },
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ClientVerb {
    List(ListClients),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum SettingsVerb {
    List(ListSettings),
    #[command(alias = "change")]
    Set(ChangeSetting),
}

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ArchiveVerb {
    Show(ListArchives),
    TakeOver(TakeOverArchive),
}

// The subcommands of `raftmq cluster` that work on any cluster.
#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ClusterVerb {
    /// Show all broker groups with their members, and the problems that need attention
    #[command(alias = "show")]
    Overview(OverviewArgs),
    /// List the broker groups with their leaders
    #[command(alias = "list")]
    Brokers(Flags<ListBrokers>),
    /// List recent elections, restarts, layout changes, resets and early deletions
    Events(Flags<ListEvents>),
    /// Move all leaders from a node to other nodes, for example before maintenance
    StepDown(Flags<StepDown>),
    /// Show which nodes have a replica of which broker group (the layout), and the progress of a layout change
    Layout {
        /// Wait until the running change has ended
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        flags: Flags<GetLayout>,
    },
    /// Add a broker group on the nodes that have the fewest replicas
    AddBroker(LayoutFlags<AddBroker>),
    /// Spread the replicas and the leaders of all broker groups evenly over the nodes
    Rebalance(LayoutFlags<Rebalance>),
    /// Move all replicas of a node to the other nodes, and remove the node from the cluster
    Decommission(LayoutFlags<DecommissionNode>),
    /// Move the topics, delayed messages and dead letters of a broker group to the other broker groups. The broker group is deleted when
    /// its messages have been consumed
    RetireBroker(LayoutFlags<RetireBroker>),
    /// Bring the cluster to the given nodes and broker groups, with a replica of each broker group on each node. The Helm chart uses this
    /// command
    Apply(Flags<TargetLayout>),
    /// Stop the running layout change. Completed steps are not undone
    Cancel(Flags<CancelLayoutChange>),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct OverviewArgs {
    /// Exit with status 1 if there is a critical problem
    #[arg(long, conflicts_with = "csv")]
    check: bool,
    #[command(flatten)]
    flags: Flags<GetOverview>,
}

impl OverviewArgs {
    /// `addresses` are used if the flags name none.
    pub(crate) async fn run(&self, addresses: &[String], world: &World) -> anyhow::Result<()> {
        match self.check {
            true => check_overview(self.flags.operator(addresses, world)?, self.flags.common.json).await,
            false => self.flags.run(addresses, world).await,
        }
    }
}

// A change of the layout with its flags.
#[derive(Args, Clone, Debug)]
pub(crate) struct LayoutFlags<T: Args> {
    /// Return as soon as the change has begun
    #[arg(long)]
    detach: bool,
    #[command(flatten)]
    flags: Flags<T>,
}

impl<T: Args + Operation> LayoutFlags<T> {
    async fn run(&self, addresses: &[String], world: &World) -> anyhow::Result<()> {
        let Flags { operation, common } = &self.flags;
        let operator = self.flags.operator(addresses, world)?;
        Box::pin(layout::change(&operator, common, operation.clone().into(), self.detach)).await
    }
}

impl ClusterVerb {
    pub(crate) fn target(&self) -> &TargetArgs {
        let (Self::Overview(OverviewArgs { flags: Flags { common, .. }, .. })
        | Self::Brokers(Flags { common, .. })
        | Self::Events(Flags { common, .. })
        | Self::StepDown(Flags { common, .. })
        | Self::Layout { flags: Flags { common, .. }, .. }
        | Self::AddBroker(LayoutFlags { flags: Flags { common, .. }, .. })
        | Self::Rebalance(LayoutFlags { flags: Flags { common, .. }, .. })
        | Self::Decommission(LayoutFlags { flags: Flags { common, .. }, .. })
        | Self::RetireBroker(LayoutFlags { flags: Flags { common, .. }, .. })
        | Self::Apply(Flags { common, .. })
        | Self::Cancel(Flags { common, .. })) = self;
        &common.target
    }

    /// `addresses` are used if the flags name none.
    pub(crate) async fn run(&self, addresses: &[String], world: &World) -> anyhow::Result<()> {
        match self {
            Self::Overview(args) => args.run(addresses, world).await,
            Self::Brokers(flags) => flags.run(addresses, world).await,
            Self::Events(flags) => flags.run(addresses, world).await,
            Self::StepDown(flags) => flags.run(addresses, world).await,
            Self::Layout { wait, flags } => {
                Box::pin(layout::show(&flags.operator(addresses, world)?, &flags.common, *wait)).await
            }
            Self::AddBroker(flags) => flags.run(addresses, world).await,
            Self::Rebalance(flags) => flags.run(addresses, world).await,
            Self::Decommission(flags) => flags.run(addresses, world).await,
            Self::RetireBroker(flags) => flags.run(addresses, world).await,
            Self::Apply(flags) => {
                Box::pin(flags.operation.apply(&flags.operator(addresses, world)?, &flags.common)).await
            }
            Self::Cancel(flags) => flags.run(addresses, world).await,
        }
    }
}

fn end_transaction(position: &str, end: TransactionEnd) -> Result<Request, Problem> {
    let parts = position
        .rsplit_once('/')
        // A timeline also names the queue of the half messages, which is always 0.
        .and_then(|(broker, offset)| {
            Some((broker.strip_suffix("/0").unwrap_or(broker).to_owned(), offset.parse().ok()?))
        });
    let invalid = || {
        ProblemKind::Invalid
            .with(format!("{} is not of the form BROKER/OFFSET, as in broker-a/17", quoted(position)))
    };
    parts.map(|(broker, offset)| EndTransaction { broker, offset, end }.into()).ok_or_else(invalid)
}

pub(crate) async fn run(noun: Noun, world: World) -> anyhow::Result<()> {
    let (common, request): (CommonArgs, Request) = match noun {
        Noun::Message(verb) => return Box::pin(run_message(verb, world)).await,
        Noun::Topic(With { verb, common }) => (
            common.clone(),
            match verb {
                TopicVerb::List(list) => list.into(),
                TopicVerb::Show(get) => get.into(),
                TopicVerb::Children(list) => list.into(),
                TopicVerb::Create { new, attributes } => {
                    CreateTopic { attributes: attributes.added_to(&new.attributes)?, ..new }.into()
                }
                TopicVerb::Change { queues, change, attributes } => ChangeTopic {
                    read_queues: queues.or(change.read_queues),
                    write_queues: queues.or(change.write_queues),
                    attributes: attributes.added_to(&change.attributes)?,
                    ..change
                }
                .into(),
                TopicVerb::Resize(resize) => return Box::pin(resize.run(common, &world)).await,
                TopicVerb::Spread(spread) => return Box::pin(spread.run(common, &world)).await,
                TopicVerb::Delete(old) => old.into(),
            },
        ),
        Noun::Group(With { verb, common }) => (
            common,
            match verb {
                GroupVerb::List(list) => list.into(),
                GroupVerb::Show(get) => get.into(),
                GroupVerb::Retries(list) => list.into(),
                GroupVerb::Mode(set) => set.into(),
                GroupVerb::InFlight(list) => list.into(),
                GroupVerb::Release(lease) => lease.request(LeaseEnd::Release)?,
                GroupVerb::Acknowledge(lease) => lease.request(LeaseEnd::Acknowledge)?,
                GroupVerb::Create(new) => new.into(),
                GroupVerb::Change(change) => change.into(),
                GroupVerb::Pause { group } => {
                    ChangeGroup { group, paused: Some(true), ..Default::default() }.into()
                }
                GroupVerb::Resume { group } => {
                    ChangeGroup { group, paused: Some(false), ..Default::default() }.into()
                }
                GroupVerb::Reset(reset) => reset.request()?,
                GroupVerb::DiscardDeferred(old) => old.into(),
                GroupVerb::ForgetStopped(old) => old.into(),
                GroupVerb::Delete(old) => old.into(),
            },
        ),
        Noun::Offset(With { verb, common }) => match verb {
            OffsetVerb::Show { group } => return show_offsets(group, Operator::new(&common, &world)?).await,
            OffsetVerb::Reset(reset) => (common, reset.request()?),
            OffsetVerb::Copy(copy) => (common, copy.into()),
            OffsetVerb::Delete(old) => (common, old.into()),
        },
        Noun::Dlq(With { verb, common }) => match verb {
            DeadLetterVerb::List(list) => (common, list.into()),
            DeadLetterVerb::Resend(resend) => (common, resend.into()),
            DeadLetterVerb::Delete { group } => {
                return Box::pin(Operator::new(&common, &world)?.delete_dead_letters(dlq_topic(&group)))
                    .await;
            }
        },
        Noun::Transaction(With { verb, common }) => (
            common,
            match verb {
                TransactionVerb::List(list) => list.into(),
                TransactionVerb::Commit { position } => end_transaction(&position, TransactionEnd::Commit)?,
                TransactionVerb::Rollback { position } => {
                    end_transaction(&position, TransactionEnd::Rollback)?
                }
            },
        ),
        Noun::Delay(With { verb: DelayVerb::List(list), common }) => (common, list.into()),
        Noun::Delay(With { verb: DelayVerb::Cancel(cancel), common }) => (common, cancel.into()),
        Noun::Archive(With { verb: ArchiveVerb::Show(list), common }) => (common, list.into()),
        Noun::Archive(With { verb: ArchiveVerb::TakeOver(of), common }) => (common, of.into()),
        Noun::Client(With { verb: ClientVerb::List(list), common }) => (common, list.into()),
        Noun::Settings(With { verb: SettingsVerb::List(list), common }) => (common, list.into()),
        Noun::Settings(With { verb: SettingsVerb::Set(change), common }) => (common, change.into()),
    };
    Operator::new(&common, &world)?.run(request).await
}

async fn check_overview(operator: Operator, is_json: bool) -> anyhow::Result<()> {
    let answer = operator.fetch(GetOverview {}).await?;
    if is_json { print_json(&answer) } else { details::print(&GetOverview {}.into(), &answer) }?;
    let findings = split_answer::<Overview>(&answer)?.0.findings;
    let critical = findings.iter().filter(|finding| finding.severity == Severity::Critical).count();
    anyhow::ensure!(critical == 0, "the cluster has {}", counted(critical as u64, "critical finding"));
    Ok(())
}

async fn show_timelines(flags: Flags<SearchMessages>, world: &World) -> anyhow::Result<()> {
    let operator = flags.operator(&[], world)?;
    // Each retry is a result too, and the message itself is the oldest.
    let search = SearchMessages { limit: Some(PAGE_ITEMS_MAX), ..flags.operation.clone() };
    note_times(&Request::from(search.clone()).with_absolute_times(world.clock.now_ms(), local_to_utc_ms));
    let find = async |search: SearchMessages| {
        let search = Request::from(search).with_absolute_times(world.clock.now_ms(), local_to_utc_ms);
        let (page, warnings) = split_answer::<Page<Message>>(&operator.fetch(search).await?)?;
        Ok::<_, Problem>((page.items, warnings))
    };
    let (mut found, mut warnings) = find(search.clone()).await?;
    // A delayed message waits in a system topic.
    if found.is_empty() && search.topic.is_some() {
        (found, warnings) = find(SearchMessages { topic: None, ..search.clone() }).await?;
        found.retain(|message| message.properties.get(names::REAL_TOPIC) == search.topic.as_ref());
    }
    if found.is_empty() && !warnings.is_empty() {
        let problem =
            "no message was found with this key or id, but the search was incomplete: see the warning above";
        return Err(ProblemKind::NotFound.with(problem).into());
    }
    if found.is_empty() {
        let problem = "no message has this key or id: the message may have expired, or you may not have permission \
             to read its topic";
        return Err(ProblemKind::NotFound.with(problem).into());
    }
    let messages = distinct_messages(&found);
    let limit = page_size(flags.operation.limit)?;
    let mut table = Table::of::<Event>(&[]);
    table.columns.insert(0, "Id");
    let mut items = Vec::new();
    for message in messages.iter().take(limit) {
        let timeline = split_answer::<MessageDetails>(&operator.fetch(message.query()).await?)?.0.timeline;
        anyhow::ensure!(
            !timeline.is_empty(),
            "cannot show timelines, because the node runs an earlier release: use `message search`"
        );
        let rows = Table::of(&timeline).rows.into_iter();
        table.rows.extend(rows.map(|row| [vec![Cell::text(&message.id)], row].concat()));
        items.push(json!({ "id": message.id, "timeline": timeline }));
    }
    if messages.len() > limit {
        note("There are more messages: raise --limit");
    }
    operator.print_list(&table, &json!(Page::whole(items)))
}

async fn show_offsets(group: String, operator: Operator) -> anyhow::Result<()> {
    let mut queues = split_answer::<Group>(&operator.fetch(GetGroup { group }).await?)?.0.queues;
    queues.sort_by_key(|queue| (queue.topic.clone(), queue.broker.clone(), queue.queue));
    operator.print_list(&Table::of(&queues), &json!(Page::whole(queues.clone())))
}

async fn run_message(verb: MessageVerb, world: World) -> anyhow::Result<()> {
    match verb {
        MessageVerb::Send(args) => send::run(&args, world).await,
        MessageVerb::Receive(args) => receive::run(&args, world).await,
        MessageVerb::List { queue, mut flags } => {
            flags.operation.queue = queue.select(&mut flags.operation.broker)?;
            flags.run(&[], &world).await
        }
        MessageVerb::Timeline(flags) => show_timelines(flags, &world).await,
        MessageVerb::Search(flags) => flags.run(&[], &world).await,
        MessageVerb::Resend { message, group, preview, common } => {
            let message = message.query()?;
            let request: Request = match group {
                Some(group) => RedeliverMessage { preview, ..RedeliverMessage::new(&group, message) }.into(),
                None => ResendMessage::from(message).into(),
            };
            Operator::new(&common, &world)?.run(request).await
        }
        MessageVerb::Skip { message, group, preview, common } => {
            let skip = SkipMessage { preview, ..SkipMessage::new(&group, message.query()?) };
            Operator::new(&common, &world)?.run(skip).await
        }
        MessageVerb::Show { message, body, common } => {
            let operator = Operator::new(&common, &world)?;
            let get = message.query()?;
            if body { operator.print_body(get).await } else { operator.run(get).await }
        }
    }
}
