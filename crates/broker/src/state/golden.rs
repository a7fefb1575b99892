//! Checks the encoding of every command of the replicated tables, and of every table's *image* (its content in a
//! checkpoint). These bytes are in logs and checkpoints, so they never change; new commands and fields are added at the end.

use raftmq_access::{
    AclKey, Actions, AddressPattern, Directory, DirectoryChange, Edit, Editor, RateLimits, ResourcePattern,
    Rule, UserUpdate,
};
use raftmq_archive::{CatalogCommand, Class, Extent, Object, ObjectId, RescueCommand};
use raftmq_raft::{Change, Table, TableImage};

use super::*;

fn sample_topic() -> Topic {
    let mut topic = Topic::new("t", 4, 6);
    topic.read_queues = 300;
    topic.order = true;
    topic.filter_type = FilterType::MultiTag;
    topic.attributes.insert("message.type".into(), "FIFO".into());
    topic
}

fn sample_group() -> SubscriptionGroup {
    let mut group = SubscriptionGroup::new("g");
    group.retry_policy =
        RetryPolicy { is_exponential: true, exponential: Some((1, 2000, 3)), customized: Some(vec![-5]) };
    group.subscriptions = vec![GroupSubscription {
        topic: "t".into(),
        expression_type: "TAG".into(),
        expression: "*".into(),
        version: 7,
    }];
    group
}

fn setting(name: &str) -> ConfigOverride {
    ConfigOverride { name: name.into(), value: "1".into() }
}

fn sample_commits() -> Vec<OffsetCommit> {
    vec![OffsetCommit { group: "g".into(), topic: "t".into(), queue_id: 3, offset: 70_000 }]
}

fn sample_lock_request() -> QueueLockRequest {
    let group = "g".to_owned();
    let client_id = "c".to_owned();
    QueueLockRequest { group, client_id, queues: vec![("t".into(), 3)], now_ms: 1000, lease_ms: 60_000 }
}

fn kv_put() -> KvCommand {
    let namespace = "n".to_owned();
    let key = "k".to_owned();
    let value = "v".to_owned();
    KvCommand::Put { namespace, key, value, keys_max: 9, bytes_max: 70_000, entry_bytes_max: 300 }
}

fn kv_delete() -> KvCommand {
    KvCommand::Delete { namespace: "n".into(), key: "x".into() }
}

fn add_unused_groups_command() -> UnusedGroupCommand {
    UnusedGroupCommand::Add { since_ms: 70_000, groups: vec!["g".into(), "h".into()] }
}

fn user_command() -> UserCommand {
    let directory = Directory::default();
    let key = AclKey::new(&[1; 32]).unwrap();
    let editor = Editor { directory: &directory, key: &key, salt: 7 };
    let mut user =
        editor.updated_or_new("u", UserUpdate { secret: Some("s"), ..UserUpdate::default() }).unwrap();
    let addresses = AddressPattern::parse_list("10.0.0.1-9").unwrap();
    let rule = |resource| {
        Rule::allowing(ResourcePattern::parse(resource).unwrap(), Actions::parse(["Pub", "List"]).unwrap())
    };
    user.rules.put(vec![
        rule("Topic:t"),
        Rule { is_default: true, sources: addresses.clone(), ..rule("Group:g*") },
    ]);
    user.limits = RateLimits { requests_per_second: 3, bytes_per_second: 70_000 };
    let edits = vec![Edit::PutUser(user), Edit::DeleteUser("v".into()), Edit::SetTrustedAddresses(addresses)];
    UserCommand::Change(DirectoryChange { base_version: 0, now_ms: 1000, edits })
}

const TIMER_PROGRESS: TimerProgress = TimerProgress { scanned: 5, due_ms: 1_800_000_000_000, offset: 4 };

fn change<T: Table>(command: T::Command) -> Change {
    Change::new::<T>(&command).unwrap()
}

/// Returns a labelled example of every kind of command. The examples can be applied to empty tables in this order.
fn changes() -> Vec<(&'static str, Change)> {
    let applied = AppliedReset { group: "g".into(), topic: "t".into(), queue_id: 3, number: 1 };
    vec![
        ("topic put", change::<Topics>(TopicCommand::Put(sample_topic()))),
        ("topic added", change::<Topics>(TopicCommand::Add { value: Topic::new("u", 1, 6), max: 20_000 })),
        ("topic deleted", change::<Topics>(TopicCommand::Delete { name: "u".into() })),
        ("group put", change::<Groups>(GroupCommand::Put(sample_group()))),
        ("group added", change::<Groups>(GroupCommand::Add { value: SubscriptionGroup::new("h"), max: 9 })),
        ("group deleted", change::<Groups>(GroupCommand::Delete { name: "h".into() })),
        ("offsets committed", change::<Offsets>(OffsetCommand::Commit(sample_commits()))),
        ("offsets reset", change::<Offsets>(OffsetCommand::Reset(sample_commits()))),
        ("reset cleared", change::<Offsets>(OffsetCommand::ClearResets(vec![applied]))),
        ("group forgotten", change::<Offsets>(OffsetCommand::ForgetGroup("h".into()))),
        ("queues locked", change::<Locks>(sample_lock_request())),
        ("level", change::<DelayTable>(DelayProgress::Level { level: 3, from: 0, to: 9 })),
        ("topic removed", change::<Removals>(Removal::Topic("v".into()))),
        (
            "timers",
            change::<DelayTable>(DelayProgress::Timer { from: TimerProgress::default(), to: TIMER_PROGRESS }),
        ),
        ("setting put", change::<ConfigOverrides>(ConfigOverrideCommand::Put(setting("a")))),
        (
            "setting added",
            change::<ConfigOverrides>(ConfigOverrideCommand::Add { value: setting("b"), max: 9 }),
        ),
        ("setting deleted", change::<ConfigOverrides>(ConfigOverrideCommand::Delete { name: "b".into() })),
        (
            "topics expired",
            change::<ExpiryOffsets>(ExpiryCommand::Topics(vec![("t".into(), 70_000), ("u".into(), 9)])),
        ),
        ("log expired", change::<ExpiryOffsets>(ExpiryCommand::Log(300))),
        ("KV value put", change::<KvConfigTable>(kv_put())),
        ("KV value deleted", change::<KvConfigTable>(kv_delete())),
        ("groups unused", change::<UnusedGroups>(add_unused_groups_command())),
        ("group used", change::<UnusedGroups>(UnusedGroupCommand::Forget(vec!["h".into()]))),
        ("users changed", change::<Users>(user_command())),
        (
            "pops started",
            change::<Pops>(PopCommand::Start {
                group: "p".into(),
                topic: "t".into(),
                offsets: vec![(3, 300)],
            }),
        ),
        (
            "delivered",
            change::<Pops>(PopCommand::Deliver {
                queue: pop_queue(),
                from: 300,
                to: 400,
                offsets: vec![300, 301, 302, 399],
                terms: TERMS,
                is_orderly: true,
            }),
        ),
        (
            "redelivered",
            change::<Pops>(PopCommand::Redeliver { queue: pop_queue(), offsets: vec![399], terms: TERMS }),
        ),
        (
            "acknowledged",
            change::<Pops>(PopCommand::Acknowledge { queue: pop_queue(), receipts: vec![receipt(300)] }),
        ),
        (
            "postponed",
            change::<Pops>(PopCommand::Postpone {
                queue: pop_queue(),
                receipt: receipt(302),
                since_ms: 9,
                invisible_ms: 8,
                is_attempt: true,
            }),
        ),
        ("released", change::<Pops>(PopCommand::Release { group: "p".into(), owner: 5, now_ms: 11 })),
        ("lease expired", change::<Pops>(PopCommand::Expire { queue: pop_queue(), offset: 301 })),
        ("mode put", change::<RequestModes>(RequestModeCommand::Put(RequestMode::new("p", "t", true, -1)))),
        (
            "mode added",
            change::<RequestModes>(RequestModeCommand::Add {
                value: RequestMode::new("q", "t", false, 2),
                max: 9,
            }),
        ),
        ("mode deleted", change::<RequestModes>(RequestModeCommand::Delete { name: "q t".into() })),
        ("recalled", change::<Recalls>(Recall { due_ms: 1_800_000_000_001, offset: 7 })),
        ("leases passed", change::<Pops>(PopCommand::Commit(sample_commits()))),
        ("cutoff put", change::<RetryCutoffs>(NamedCommand::Put(RetryCutoff::new("p", Some("t"), 300)))),
        (
            "cutoff added",
            change::<RetryCutoffs>(NamedCommand::Add { value: RetryCutoff::new("q", None, 9), max: 9 }),
        ),
        ("cutoff deleted", change::<RetryCutoffs>(NamedCommand::Delete { name: "q ".into() })),
        ("parcel put", change::<Carried>(CarryCommand::Put { queue: ("t".into(), 1), parcel: PARCEL })),
        ("parcels expired", change::<Carried>(CarryCommand::Expire(2))),
        (
            "recall forgotten",
            change::<Carried>(CarryCommand::ForgetRecalls(vec![Recall { due_ms: 1, offset: 2 }])),
        ),
        (
            "children sought",
            change::<Pops>(PopCommand::Seek {
                group: "p".into(),
                topic: "t".into(),
                offsets: vec![(CHILD, 5), (CHILD + 1, 6)],
            }),
        ),
        (
            "children removed",
            change::<Removals>(Removal::LiteTopics { parent: "t".into(), ends: vec![(CHILD, 5)] }),
        ),
        ("light queue removed", change::<Removals>(Removal::LightQueue("%LMQ%q".into()))),
        (
            "lite leases removed",
            change::<Removals>(Removal::LiteLeases { group: "x".into(), parent: "t".into() }),
        ),
        (
            "subscribed",
            change::<LiteSubscriptions>(LiteSubscriptionCommand::Add {
                subscriber: subscriber("c"),
                names: vec!["a".into(), "b".into()],
                quota: 3,
                max: 4,
            }),
        ),
        (
            "unsubscribed",
            change::<LiteSubscriptions>(LiteSubscriptionCommand::Remove {
                subscriber: subscriber("c"),
                names: vec!["a".into()],
            }),
        ),
        (
            "subscriber removed",
            change::<LiteSubscriptions>(LiteSubscriptionCommand::RemoveAll(subscriber("d"))),
        ),
        ("archive closed", change::<Archived>(CatalogCommand::Close)),
        ("segments skipped", change::<Archived>(CatalogCommand::Skip(2))),
        (
            "upload begun",
            change::<Archived>(CatalogCommand::Begin {
                attempt: 1,
                start: 2,
                folder: "b".into(),
                group: "g".into(),
            }),
        ),
        (
            "topic archived",
            change::<Archived>(CatalogCommand::Join {
                attempt: 1,
                topic: "t".into(),
                class: sample_object().id.class,
                first_offsets: vec![(3, 4)],
            }),
        ),
        (
            "objects added",
            change::<Archived>(CatalogCommand::Add { attempt: 1, end: 5, objects: vec![sample_object()] }),
        ),
        (
            "archive expired",
            change::<Archived>(CatalogCommand::Expire {
                topic: "t".into(),
                joined: 1,
                start: 2,
                first_offsets: vec![(3, 6)],
            }),
        ),
        ("objects released", change::<Archived>(CatalogCommand::Release)),
        ("objects spared", change::<Archived>(CatalogCommand::Spare { now_ms: 2, cutoff_ms: 1 })),
        ("archive taken over", change::<Archived>(CatalogCommand::TakeOver("h".into()))),
        (
            "object replaced",
            change::<Archived>(CatalogCommand::Replace {
                attempt: 2,
                lost: sample_object().id,
                copy: None,
                rescue: None,
            }),
        ),
        (
            "single objects released",
            change::<Archived>(CatalogCommand::ReleaseObjects(vec![ObjectId {
                start: 1,
                ..sample_object().id
            }])),
        ),
        ("rescue begun", change::<Rescues>(RescueCommand::Begin { topic: "v".into(), now_ms: 2 })),
        ("rescues ended", change::<Rescues>(RescueCommand::End { cutoff_ms: 1 })),
        ("topic remembered", change::<RecentDeletions>(DeletionCommand::Topic)),
        (
            "light queue remembered",
            change::<RecentDeletions>(DeletionCommand::LightQueue {
                name: "%LMQ%q".into(),
                segment_start: 4,
            }),
        ),
        (
            "broadcaster has begun",
            change::<RecentDeletions>(DeletionCommand::Begun {
                name: "%LMQ%q".into(),
                marks: vec![recent_deletions::StartMark::new(
                    OffsetHolder { group: "g", client_id: "c", topic: "%LMQ%q", queue_id: 0 },
                    1,
                )],
            }),
        ),
        (
            "generation of a deletion",
            change::<RecentDeletions>(DeletionCommand::Generation { name: "%LMQ%q".into(), generation: 1 }),
        ),
        (
            "layout",
            change::<LayoutTable>(LayoutCommand {
                expected: 0,
                layout: LayoutText { revision: 7, text: "{}".into() },
            }),
        ),
        (
            "barrier prepared",
            change::<Barriers>(BarrierCommand::Prepare { reshaping: sample_reshaping(), log_end: 4 }),
        ),
        (
            "barrier advanced",
            change::<Barriers>(BarrierCommand::Advance { id: 1, stage: Stage::Switched, log_end: 5 }),
        ),
        (
            "readers released",
            change::<Barriers>(BarrierCommand::Release {
                id: 1,
                topic: "t".into(),
                readers: vec![("g".into(), RoutePhase::Mixed)],
            }),
        ),
        (
            "barrier raised",
            change::<Barriers>(BarrierCommand::Raise { barrier: sample_past().barrier, reader: "g".into() }),
        ),
        (
            "reader held",
            change::<Barriers>(BarrierCommand::Hold {
                id: 1,
                topic: "t".into(),
                reader: "g".into(),
                phase: RoutePhase::Mixed,
            }),
        ),
        ("handover ended", change::<Handover>(HandoverCommand::End)),
        ("handover begun", change::<Handover>(HandoverCommand::Begin(1))),
        (
            "queue handed over",
            change::<Handover>(HandoverCommand::Copied { topic: "t".into(), queue_id: 2, next_offset: 3 }),
        ),
        ("change announced", change::<Journal>(JournalCommand::Announce(sample_journal_entry()))),
        ("change confirmed", change::<Journal>(JournalCommand::Confirm(1))),
        ("change withdrawn", change::<Journal>(JournalCommand::Withdraw(2))),
        ("journal followed", change::<Journal>(JournalCommand::Follow(3))),
        (
            "messages deferred",
            change::<Deferred>(DeferredCommand::Add {
                queue: PopQueue::new("g", "t", 3),
                offsets: vec![1, 2, 70, 300],
            }),
        ),
        (
            "deferred message delivered",
            change::<Deferred>(DeferredCommand::Remove {
                queue: PopQueue::new("g", "t", 3),
                offsets: vec![2],
            }),
        ),
        (
            "deferred messages discarded",
            change::<Deferred>(DeferredCommand::RemoveRange {
                queue: PopQueue::new("g", "t", 3),
                offsets: 64..128,
            }),
        ),
        (
            "messages left undecided",
            change::<Deferred>(DeferredCommand::AddUndecided {
                queue: PopQueue::new("g", "t", 3),
                offsets: vec![4, 5, 6],
            }),
        ),
        (
            "undecided messages settled",
            change::<Deferred>(DeferredCommand::Settle {
                queue: PopQueue::new("g", "t", 3),
                wanted: vec![1],
                unwanted: vec![4],
            }),
        ),
        (
            "undecided messages forgotten",
            change::<Deferred>(DeferredCommand::ForgetUndecided {
                queue: PopQueue::new("g", "t", 3),
                offsets: 0..6,
            }),
        ),
        ("bypasses forgotten", change::<Bypasses>(BypassCommand::Forget(BaseTopic::new("g", "t")))),
        ("start confirmed", change::<Bypasses>(BypassCommand::ConfirmStart(BaseTopic::new("g", "t")))),
        (
            "start guessed",
            change::<Bypasses>(BypassCommand::GuessStart {
                pair: BaseTopic::new("b", "t"),
                chosen_queues: [2].into(),
            }),
        ),
        (
            "messages bypassed",
            change::<Bypasses>(BypassCommand::Add { queue: PopQueue::new("g", "t", 3), offsets: 4..9 }),
        ),
        ("floors removed", change::<ResetFloors>(FloorCommand::Remove(sample_commits()))),
        ("floors set", change::<ResetFloors>(FloorCommand::Set(sample_commits()))),
        ("deployment added", change::<Deployments>(NamedCommand::Add { value: sample_deployment(), max: 9 })),
        ("deployment deleted", change::<Deployments>(NamedCommand::Delete { name: "g".into() })),
        ("deployment put", change::<Deployments>(NamedCommand::Put(sample_deployment()))),
        (
            "lane ruled",
            change::<Lanes>(LaneCommand::SetRule {
                base: "g".into(),
                lane: "l".into(),
                rule: Some("5%".into()),
            }),
        ),
        ("lanes forgotten", change::<Lanes>(LaneCommand::Forget { base: "g".into(), before: 9 })),
        ("lane removed", change::<Lanes>(LaneCommand::Remove { base: "g".into(), lane: "m".into() })),
        (
            "offsets of a topic forgotten",
            change::<Offsets>(OffsetCommand::ForgetTopic { group: "h".into(), topic: "t".into() }),
        ),
        (
            "broadcaster added",
            change::<Broadcasters>(NamedCommand::Add { value: sample_broadcaster(), max: 9 }),
        ),
        (
            "broadcaster deleted",
            change::<Broadcasters>(NamedCommand::Delete { name: sample_broadcaster().name }),
        ),
        ("broadcaster put", change::<Broadcasters>(NamedCommand::Put(sample_broadcaster()))),
        ("place added", change::<BroadcastPlaces>(NamedCommand::Add { value: sample_place(), max: 9 })),
        ("place deleted", change::<BroadcastPlaces>(NamedCommand::Delete { name: sample_place().name })),
        ("place put", change::<BroadcastPlaces>(NamedCommand::Put(sample_place()))),
        ("reader added", change::<AwaitedReaders>(NamedCommand::Add { value: sample_reader(), max: 9 })),
        ("reader deleted", change::<AwaitedReaders>(NamedCommand::Delete { name: sample_reader().name })),
        ("reader put", change::<AwaitedReaders>(NamedCommand::Put(sample_reader()))),
        ("past barrier added", change::<PastBarriers>(NamedCommand::Add { value: sample_past(), max: 9 })),
        ("past barrier deleted", change::<PastBarriers>(NamedCommand::Delete { name: "t 1".into() })),
        ("past barrier put", change::<PastBarriers>(NamedCommand::Put(sample_past()))),
        ("fence added", change::<Fences>(NamedCommand::Add { value: sample_fence(Heir::BaseGroup), max: 9 })),
        ("fence deleted", change::<Fences>(NamedCommand::Delete { name: "g t l 4".into() })),
        (
            "fence put",
            change::<Fences>(NamedCommand::Put(sample_fence(Heir::Nobody { replayed_queues: [2].into() }))),
        ),
        ("isolation added", change::<Isolations>(NamedCommand::Add { value: sample_isolation(), max: 9 })),
        ("isolation deleted", change::<Isolations>(NamedCommand::Delete { name: "g l ".into() })),
        (
            "isolation put",
            change::<Isolations>(NamedCommand::Put(sample_isolation().until(IsolationEnd {
                physical_offset: 9,
                time_ms: 7,
                visible_ms: Some(8),
            }))),
        ),
        (
            "lane checkpoint added",
            change::<LaneCheckpoints>(NamedCommand::Add { value: LaneCheckpoint::completing("l"), max: 9 }),
        ),
        ("lane checkpoint deleted", change::<LaneCheckpoints>(NamedCommand::Delete { name: "l".into() })),
        (
            "lane checkpoint put",
            change::<LaneCheckpoints>(NamedCommand::Put(LaneCheckpoint::of_commit(&OffsetCommit {
                group: "l".into(),
                topic: "t".into(),
                queue_id: 3,
                offset: 7,
            }))),
        ),
        (
            "level recall added",
            change::<LevelRecalls>(NamedCommand::Add { value: LevelRecall::new(3, 7), max: 9 }),
        ),
        ("level recall deleted", change::<LevelRecalls>(NamedCommand::Delete { name: "3/7".into() })),
        ("level recall put", change::<LevelRecalls>(NamedCommand::Put(LevelRecall::new(18, 2)))),
        (
            "records merged",
            change::<Records>(RecordCommand::Merge {
                records: sample_records(Scope::Among(["b".into()].into())),
                are_applied: false,
            }),
        ),
        ("records applied", change::<Records>(RecordCommand::Applied(vec![2]))),
        ("records concluded", change::<Records>(RecordCommand::Conclude { are_valid: true })),
        (
            "records proposed",
            change::<Records>(RecordCommand::Propose(sample_records(Scope::Only("b".into())))),
        ),
        ("spread added", change::<Spreads>(NamedCommand::Add { value: Spread::default(), max: 1 })),
        ("spread deleted", change::<Spreads>(NamedCommand::Delete { name: String::new() })),
        ("spread put", change::<Spreads>(NamedCommand::Put(sample_spread()))),
        ("skips begun", change::<Skips>(SkipCommand::Begin { is_unread: false })),
        ("skips added", reading_step(ReadingStep::Jumps(sample_spans()))),
        (
            "filters changed",
            reading_step(ReadingStep::Filters {
                filters: [("TAG".into(), "a".into())].into(),
                cursors: vec![(1, 2..3)],
            }),
        ),
        ("events added", change::<Events>(sample_events())),
    ]
}

fn reading_step(step: ReadingStep) -> Change {
    change::<Skips>(SkipCommand::Add { group: "g".into(), topic: "t".into(), time_ms: Some(1), step })
}

fn sample_spans() -> Vec<Span> {
    let skips = [SkipCause::Reset, SkipCause::LateStart, SkipCause::Discarded, SkipCause::Acknowledged]
        .map(Jump::Skip);
    skips
        .into_iter()
        .chain([Jump::Unclear, Jump::Rewind])
        .map(|jump| Span { queue_id: 1, offsets: 2..3, jump })
        .collect()
}

fn sample_events() -> EventList {
    use raftmq_raft::ElectionCause::*;
    let elections = [Start, Transfer, Silence, Unknown].map(|cause| Incident::Election {
        leader: 1,
        former: Some(2),
        cause,
        duration_ms: Some(3),
    });
    let others = [
        Incident::Restart { node: 1 },
        Incident::Outage { duration_ms: 1 },
        Incident::Layout("{}".into()),
        Incident::Reset { group: "g".into(), topic: "t".into() },
        Incident::EarlyDeletion { full_node: Some(1) },
        Incident::UnconsumedExpired { group: "g".into(), topic: "t".into(), messages: 1 },
    ];
    EventList { events: (1..).zip(elections.into_iter().chain(others)).collect(), runs: [(1, (2, 3))].into() }
}

fn sample_spread() -> Spread {
    let [former, queues, next] = [1, 2, 3].map(|count| SentQueues::from_iter([("b".into(), count)]));
    Spread { topic: "T".into(), queues, former, next: Some(NextQueues { barrier: 4, queues: next }) }
}

fn sample_records(scope: Scope) -> Vec<Record> {
    use SubjectKind as Kind;
    [
        Kind::Broker,
        Kind::Upgrade,
        Kind::AllUsers,
        Kind::User,
        Kind::TrustedAddresses,
        Kind::Setting,
        Kind::Topic,
        Kind::Group,
    ]
    .map(|kind| Record {
        version: 9,
        subject: kind.named("n"),
        field: "f".into(),
        scope: scope.clone(),
        value: vec![7],
    })
    .into()
}

fn sample_broadcaster() -> Broadcaster {
    let name = BroadcasterKey { group: "g", topic: Some("t"), client_id: "c" }.name();
    Broadcaster { name, since: 1, stopped_ms: Some(2), first_queues: 3, begun_queues: [4].into() }
}

fn sample_place() -> BroadcastPlace {
    BroadcastPlace {
        name: sample_broadcaster().name,
        offsets: [(1, 2)].into(),
        only_for: Some(3),
        uncommitted_from: [(1, 1)].into(),
        expires_ms: Some(4),
        made_ms: 6,
        first_queues: 7,
        clues: super::Clues { started_ms: Some(5), may_never_commit: true, client_id: Some("c".to_owned()) },
    }
}

fn sample_reader() -> AwaitedReader {
    AwaitedReader { name: sample_broadcaster().name, since: 1, arrived_ms: Some(2) }
}

fn sample_past() -> PastBarrier {
    PastBarrier::of(&Barrier::prepared(sample_reshaping(), 4), 5, 6)
}

fn sample_reshaping() -> Reshaping {
    let peers = vec!["b".into()];
    Reshaping {
        id: 1,
        topic: "t".into(),
        before: 2,
        after: 3,
        funnels: true,
        peers,
        readers: vec!["g".into()],
    }
}

fn sample_deployment() -> Deployment {
    let filter = ContestedFilter {
        topic: "t".into(),
        expression_type: "TAG".into(),
        expression: "a".into(),
        departure: Some(Departure { physical_offset: 1, time_ms: 2 }),
    };
    Deployment {
        group: "g".into(),
        disagreeing_since_ms: Some(3),
        filters: vec![filter],
        drained: vec!["c".into()],
    }
}

fn sample_journal_entry() -> JournalEntry {
    let fields = Some(["f".to_owned()].into());
    JournalEntry { revision: 1, subject: "s".into(), fields, is_kept: true, text: "{}".into() }
}

fn sample_object() -> Object {
    let id =
        ObjectId { start: 2, class: Class::of(Some(std::time::Duration::from_secs(4))), term: 4, attempt: 1 };
    Object {
        id,
        first_ms: 5,
        last_ms: 6,
        directory: Extent { at: 7, stored_bytes: 8, plain_bytes: 9, checksum: 10 },
    }
}

const CHILD: u32 = raftmq_store::FIRST_CHILD_ID;

fn subscriber(client_id: &str) -> Subscriber {
    Subscriber { group: "p".into(), parent: "t".into(), client_id: client_id.into() }
}

const PARCEL: Parcel = Parcel {
    number: 1,
    replaces: None,
    as_of: 2,
    offsets: 3..4,
    physical_offsets: 5..6,
    count: 7,
    bytes: 8,
    first_due_ms: 9,
};

const TERMS: LeaseTerms = LeaseTerms {
    popped_ms: 1,
    since_ms: 2,
    invisible_ms: 3,
    deliveries: 4,
    owner: Some(5),
    ends_with_owner: true,
    attempt_id: Some(6),
};

fn sample_fence(heir: Heir) -> Fence {
    let rule = PastRule { lane: "l", physical_offsets: 4..9, text: "a = 1", is_percentage: false };
    Fence::new("g", "t", &rule, heir)
}

fn sample_isolation() -> Isolation {
    Isolation::new("g", "l", "a = 1", IsolationStart { physical_offset: 4, time_ms: Some(5) }, true)
}

fn pop_queue() -> PopQueue {
    PopQueue { group: "p".into(), topic: "t".into(), queue_id: 3 }
}

fn receipt(offset: u64) -> Receipt {
    Receipt { offset, popped_ms: TERMS.popped_ms }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn format_image(image: &TableImage) -> String {
    format!("{}.{} {}", image.table, image.version, hex(&image.content))
}

#[test]
fn encoding_of_commands_and_images_is_unchanged() {
    let tables = State::default().tables();
    let mut written = Vec::new();
    for (name, change) in changes() {
        written.push(format!("{name} {}", hex(change.as_bytes())));
        tables.apply(change.as_bytes(), true).unwrap();
    }
    // Reset the offset once more, so that the image of the offsets table contains a pending reset.
    let reset = change::<Offsets>(OffsetCommand::Reset(sample_commits()));
    tables.apply(reset.as_bytes(), false).unwrap();
    let images = tables.capture_images()().unwrap();
    written.extend(images.iter().map(|of| format!("image {}", format_image(of))));
    let written = written.join("\n") + "\n";
    assert_eq!(written, include_str!("golden.txt"), "what is written now:\n{written}");

    let restored = State::default().tables();
    restored.restore(&images).unwrap();
    assert_eq!(restored.capture_images()().unwrap(), images);
}

/// Returns the number of variants of a table's command enum. To find it, this applies a command with the invalid variant index
/// 200 and parses the valid range out of the decoder's error. Returns `None` if the error has no range, as for a command that is
/// a struct.
fn count_command_kinds(tables: &raftmq_raft::Tables, table: u8) -> Option<usize> {
    let no_such_kind = [1, table, 1, 0, 0, 0, 200];
    let words = tables.apply(&no_such_kind, true).unwrap_err().to_string();
    let (_, kinds) = words.split_once("0 <= i < ")?;
    kinds.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok()
}

#[test]
fn golden_file_contains_every_kind_of_command() {
    let tables = State::default().tables();
    let mut seen: std::collections::BTreeMap<u8, std::collections::BTreeSet<u8>> = Default::default();
    for (_, change) in changes() {
        // An encoded change consists of the feature level (byte 0), the table id (byte 1), the command's length (bytes 2 to 5)
        // and the command, which starts with its variant index (byte 6).
        let bytes = change.as_bytes();
        seen.entry(bytes[1]).or_default().insert(bytes[6]);
    }
    let of_tables: Vec<_> = seen.iter().map(|(table, kinds_seen)| (*table, kinds_seen.len())).collect();
    let expected: Vec<_> =
        seen.keys().map(|table| (*table, count_command_kinds(&tables, *table).unwrap_or(1))).collect();
    assert_eq!(of_tables, expected);
    assert_eq!(
        expected.iter().filter(|(_, kinds)| *kinds > 1).count(),
        36,
        "the decoder's words have changed"
    );
    let images = || tables.capture_images()().unwrap().iter().map(|image| image.table).collect::<Vec<_>>();
    seen.entry(ChildOffsets::ID).or_default();
    seen.entry(Undecided::ID).or_default();
    let with_images: Vec<_> = seen.into_keys().filter(|table| *table != Removals::ID).collect();
    assert_eq!(images(), with_images[..5], "what earlier releases do not know is left out until it is used");
    for (_, change) in changes() {
        tables.apply(change.as_bytes(), true).unwrap();
    }
    assert_eq!(images(), with_images);
}
