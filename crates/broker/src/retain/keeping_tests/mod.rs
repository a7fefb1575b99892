//! Compares what a broker keeps with a ledger that tracks every single message.
//!
//! | module | content |
//! |---|---|
//! | `subject` | a real broker of one member, whose clock and background tasks move only when the test says so |
//! | `ledger` | the manual's rules for one message, written without claims, ranks or searches |
//!
//! After each scan, a message that the ledger claims must be readable, and one that it has given up must be
//! gone. The same holds for the objects of the archive and for the messages of deleted topics. Before each
//! change of a limit, the preview has to name the loss that follows.

mod ledger;
mod subject;

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use ledger::Ledger;
use subject::{SEGMENT_BYTES, Subject};

const HOUR: Duration = Duration::from_secs(3600);
const QUEUES: u32 = 3;
const PLAIN: &str = "plain";
const OTHER: &str = "other";
/// Each message of this topic enters a lite topic.
const PARENT: &str = "parent";
/// Each message of this topic enters a light queue.
const DISPATCHED: &str = "dispatched";
const RETRIES: &str = "%RETRY%readers";
const DEAD_LETTERS: &str = "%DLQ%readers";
const TOPICS: [&str; 6] = [PLAIN, OTHER, PARENT, DISPATCHED, RETRIES, DEAD_LETTERS];
/// This consumer group reads [`PLAIN`] once it has begun, and its retries.
const GROUP: &str = "readers";

#[derive(Clone, Debug)]
enum Step {
    /// Sends messages to the topic's queues in turn, one a minute. About six fill a segment.
    Send(&'static str, u32),
    Wait(u32),
    /// Commits the end of each queue for [`GROUP`]. For [`DISPATCHED`], that is the end of a light queue.
    Consume(&'static str),
    Resize(&'static str, u32),
    /// Deletes a topic, and creates it again without a time of its own.
    Recreate(&'static str),
    /// Deletes the dead letters, and keeps their topic.
    EmptyDeadLetters,
    /// Gives a topic a time of its own in hours, where -1 is unlimited.
    SetTopicTime(&'static str, Option<i64>),
    /// Changes a setting, by RocketMQ's name.
    Set(&'static str, String),
    /// Starts or ends an outage of the uploads.
    SetUploads(bool),
    /// Leaves the archived segments without indexes of their children, as release 0.3.0 has written them.
    DropIndexes,
    Scan,
}

fn set(name: &'static str, value: impl ToString) -> Step {
    Step::Set(name, value.to_string())
}

fn any_step(topics: &'static [&'static str]) -> impl Strategy<Value = Step> {
    use proptest::sample::select;
    let sizes = || select(&[0, 2 * SEGMENT_BYTES, 5 * SEGMENT_BYTES][..]);
    let topic_times = select(&[None, Some(-1), Some(2), Some(3), Some(7), Some(20)][..]);
    let settings = prop_oneof![
        3 => select(&[2, 5, 12][..]).prop_map(|hours| set("fileReservedTime", hours)),
        2 => sizes().prop_map(|bytes| set("commitLogMaxBytes", 2 * bytes)),
        3 => sizes().prop_map(|bytes| set("localLogMaxBytes", bytes)),
        1 => select(&[0, 1][..]).prop_map(|hours| set("localReservedTime", hours)),
        2 => select(&[0, 6][..]).prop_map(|hours| set("unconsumedReservedTime", hours)),
        1 => any::<bool>().prop_map(|is_on| set("deleteUnarchivedEnable", is_on)),
        1 => prop::bool::weighted(0.3).prop_map(|is_on| set("expiryPaused", is_on)),
    ];
    prop_oneof![
        12 => (select(topics), 1..8u32).prop_map(|(topic, count)| Step::Send(topic, count)),
        5 => (1..4u32).prop_map(Step::Wait),
        2 => select(&[PLAIN, RETRIES][..]).prop_map(Step::Consume),
        2 => (select(&TOPICS[..4]), 1..=QUEUES).prop_map(|(topic, queues)| Step::Resize(topic, queues)),
        2 => select(topics).prop_map(Step::Recreate),
        4 => (select(topics), topic_times).prop_map(|(topic, hours)| Step::SetTopicTime(topic, hours)),
        1 => Just(Step::EmptyDeadLetters),
        4 => settings,
        1 => prop::bool::weighted(0.6).prop_map(Step::SetUploads),
        4 => Just(Step::Scan),
    ]
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(any_step(&TOPICS), 20..60)
}

struct Run {
    subject: Subject,
    ledger: Ledger,
}

impl Run {
    /// Lets the broker delete all that it may, and checks the result. Returns the number of lost messages.
    async fn scan(&mut self) -> u64 {
        self.subject.settle().await;
        let seen = self.subject.observe(&self.ledger.messages).await;
        self.ledger.judge(&seen)
    }

    async fn change_limit(&mut self, step: &Step) {
        self.scan().await;
        let preview = self.subject.preview(step).await;
        let boundaries = self.subject.boundaries(step);
        self.subject.change(step).await;
        let has_gaps = self.ledger.has_gaps;
        let rescuable_count = self.ledger.claimed_rescue_count();
        let lost = self.scan().await;
        // The change itself lengthens the log, which can push one more segment over a limit.
        if boundaries == self.subject.boundaries(step) {
            assert!(preview.at_once <= preview.messages, "{preview:?} for {step:?}");
            let ends_rescues =
                self.subject.has_archive() && self.ledger.claimed_rescue_count() < rescuable_count;
            assert!(!ends_rescues || preview.ended_rescues > 0, "{step:?} ends rescues, after {preview:?}");
            // Counts of messages include those in the gaps that `delete_unarchived` has left.
            let is_exact = preview.at_once == lost || has_gaps && preview.at_once > lost;
            assert!(is_exact, "{lost} messages are lost by {step:?}, after {preview:?}");
        }
    }

    async fn play(&mut self, step: &Step) {
        match *step {
            Step::Send(topic, count) => {
                for _ in 0..count {
                    let message = self.subject.send(topic).await;
                    self.ledger.messages.push(message);
                }
            }
            Step::Wait(hours) => self.subject.wait(HOUR * hours),
            Step::Consume(topic) => {
                self.subject.consume(topic).await;
                self.ledger.consume(topic);
            }
            Step::Recreate(topic) => {
                self.subject.recreate(topic).await;
                self.ledger.delete(topic, self.subject.now_ms());
            }
            Step::EmptyDeadLetters => {
                self.subject.empty(DEAD_LETTERS).await;
                self.ledger.delete(DEAD_LETTERS, self.subject.now_ms());
            }
            Step::Resize(..) => self.subject.change(step).await,
            Step::SetTopicTime(..) | Step::Set(..) => self.change_limit(step).await,
            Step::SetUploads(works) => self.subject.uploads = works,
            Step::DropIndexes => {
                self.scan().await;
                self.ledger.drop_indexes(self.subject.drop_indexes().await);
            }
            Step::Scan => drop(self.scan().await),
        }
    }
}

/// Plays the steps, and returns the ledger as it is after a last scan.
fn play(has_archive: bool, steps: &[Step]) -> Ledger {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(Box::pin(async {
        let mut run = Run { subject: Box::pin(Subject::start(has_archive)).await, ledger: Ledger::default() };
        for step in [set("fileReservedTime", 5)].iter().chain(steps).chain([&Step::Scan]) {
            Box::pin(run.play(step)).await;
        }
        run.subject.stop().await;
        run.ledger
    }))
}

/// An ordinary run always plays the same few sequences. `PROPTEST_CASES` asks for a number of fresh ones.
fn config() -> Config {
    let fresh = Config { max_shrink_time: 20_000, failure_persistence: None, ..Config::default() };
    if std::env::var_os("PROPTEST_CASES").is_some() {
        return fresh;
    }
    Config { cases: 20, rng_seed: RngSeed::Fixed(1), ..fresh }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn log_keeps_what_the_ledger_claims_and_nothing_else(steps in any_steps()) {
        play(false, &steps);
    }

    #[test]
    fn archive_keeps_what_the_ledger_claims_and_nothing_else(steps in any_steps()) {
        play(true, &steps);
    }
}

#[test]
fn shrunk_topic_keeps_the_young_messages_of_its_lost_queues() {
    for topic in [PLAIN, PARENT] {
        let mut steps = vec![Step::SetTopicTime(topic, Some(3)), Step::Send(topic, 1), Step::Wait(2)];
        steps.extend([Step::Send(topic, 2), Step::Resize(topic, 1), Step::Wait(2)]);
        assert_eq!(play(false, &steps).readable_count(topic), 2);
    }
}

#[test]
fn children_without_an_index_keep_their_segments_and_the_preview_counts_their_loss() {
    let mut steps = Vec::new();
    for topic in [PARENT, DISPATCHED] {
        steps.extend([Step::SetTopicTime(topic, Some(-1)), Step::Send(topic, 9)]);
    }
    steps.extend([Step::Send(OTHER, 9), Step::DropIndexes, set("localLogMaxBytes", 1)]);
    assert_eq!(play(true, &steps).count_in_children(), 18);
    steps.extend([Step::Wait(3), set("fileReservedTime", 2)]);
    let ledger = play(true, &steps);
    assert_eq!([PARENT, DISPATCHED].map(|topic| ledger.readable_count(topic)), [9, 9]);
    assert_eq!(ledger.count_in_children(), 0);
}

#[test]
fn children_keep_their_messages_for_as_long_as_their_topics() {
    let mut steps = vec![set("localLogMaxBytes", 1)];
    for topic in [PARENT, DISPATCHED] {
        steps.extend([Step::SetTopicTime(topic, Some(20)), Step::Send(topic, 9)]);
    }
    steps.extend([Step::Send(OTHER, 9), Step::Wait(9)]);
    assert_eq!(play(true, &steps).count_in_children(), 18);
    steps.extend([Step::Recreate(PARENT), Step::Send(PARENT, 3), Step::Send(OTHER, 9)]);
    assert_eq!(play(true, &steps).count_in_children(), 12);
    steps.push(Step::Wait(21));
    assert_eq!(play(true, &steps).count_in_children(), 0);
}

#[test]
fn backlog_of_a_light_queue_keeps_its_archived_messages() {
    let mut steps =
        vec![set("localLogMaxBytes", 1), set("unconsumedReservedTime", 6), Step::Consume(DISPATCHED)];
    steps.extend([Step::Send(DISPATCHED, 9), Step::Send(OTHER, 9), Step::Wait(7)]);
    assert_eq!(play(true, &steps).count_in_children(), 9);
    steps.push(Step::Consume(DISPATCHED));
    assert_eq!(play(true, &steps).count_in_children(), 0);
}

#[test]
fn preview_counts_the_messages_that_only_the_expiring_backlog_has_kept() {
    let mut steps = vec![set("unconsumedReservedTime", 6), Step::Send(RETRIES, 2), Step::Send(OTHER, 9)];
    steps.extend([Step::Wait(7), Step::SetTopicTime(RETRIES, Some(7))]);
    assert!(play(false, &steps).readable_count(OTHER) < 9);
}

#[test]
fn preview_counts_the_messages_that_go_once_a_size_limit_has_taken_a_backlog() {
    let mut steps = vec![set("unconsumedReservedTime", 6), Step::Send(RETRIES, 4), Step::Send(PLAIN, 21)];
    steps.extend([Step::Wait(5), set("commitLogMaxBytes", 4 * SEGMENT_BYTES)]);
    assert!(play(false, &steps).readable_count(PLAIN) < 7);
}

#[test]
fn preview_counts_the_archived_messages_of_a_topic_that_was_emptied_before() {
    let mut steps = vec![Step::Send(PLAIN, 1), Step::EmptyDeadLetters, Step::Send(DEAD_LETTERS, 7)];
    steps.extend([Step::Wait(3), set("fileReservedTime", 2)]);
    assert!(play(true, &steps).readable_count(DEAD_LETTERS) < 7);
}

#[test]
fn deleted_topic_can_be_rescued_for_the_retention_time_and_no_longer() {
    let mut steps = vec![set("localLogMaxBytes", 1), Step::SetTopicTime(PLAIN, Some(3))];
    steps.extend([
        Step::SetTopicTime(OTHER, Some(3)),
        Step::Send(PLAIN, 4),
        Step::Send(OTHER, 4),
        Step::Scan,
    ]);
    // Two topics of one name leave messages in a segment that is not archived yet.
    steps.extend([Step::Send(PLAIN, 1), Step::Recreate(PLAIN), Step::Send(PLAIN, 1), Step::Recreate(PLAIN)]);
    steps.extend([Step::Send(OTHER, 14), Step::Scan, Step::Wait(4), Step::Scan]);
    assert_eq!(play(true, &steps).rescuable_count, 6);
    steps.push(Step::Wait(2));
    assert_eq!(play(true, &steps).rescuable_count, 0);
}

#[test]
fn unlimited_topic_keeps_only_the_objects_with_its_messages() {
    let mut steps = vec![set("localLogMaxBytes", 1), Step::Send(PLAIN, 1), Step::Send(OTHER, 30), Step::Scan];
    steps.extend([Step::SetTopicTime(PLAIN, Some(-1)), Step::Wait(6)]);
    let ledger = play(true, &steps);
    assert_eq!((ledger.readable_count(PLAIN), ledger.object_count), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_knows_whether_a_full_disk_would_make_it_delete() {
    let pausing = [("expiryPaused", "true", "false"), ("cleanFileForciblyEnable", "false", "true")];
    let subject = Box::pin(Subject::start(false)).await;
    for (name, keeping, deleting) in pausing {
        subject.change(&set(name, keeping)).await;
        assert!(!subject.may_delete_early(), "{name}");
        subject.change(&set(name, deleting)).await;
        assert!(subject.may_delete_early(), "{name}");
    }
    subject.stop().await;

    let mut archiving = Box::pin(Subject::start(true)).await;
    for _ in 0..20 {
        archiving.send(PLAIN).await;
    }
    assert!(!archiving.may_delete_early());
    for (deletes_unarchived, may_delete) in [("true", true), ("false", false)] {
        archiving.change(&set("deleteUnarchivedEnable", deletes_unarchived)).await;
        assert_eq!(archiving.may_delete_early(), may_delete);
    }
    Box::pin(archiving.settle()).await;
    assert!(archiving.may_delete_early());
    archiving.stop().await;
}

#[test]
fn dead_letters_stay_as_long_as_other_unconsumed_messages() {
    let steps =
        [set("unconsumedReservedTime", 6), Step::Send(DEAD_LETTERS, 3), Step::Send(OTHER, 9), Step::Wait(7)];
    for has_archive in [false, true] {
        assert_eq!(play(has_archive, &steps).readable_count(DEAD_LETTERS), 3);
    }
}
