use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raftmq_message::batch::BatchMessage;
use raftmq_message::{RecordIter, RecordView, properties};
use raftmq_raft::Table as _;
use raftmq_world::{Clock, World};

use super::*;
use crate::counters::traffic::Traffic;
use crate::env::BrokerEnv;
use crate::limits::DELAYED_MESSAGE_GROWTH_BYTES_MAX;
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::produce::send::SendLimits;
use crate::produce::transactions::HalfMessageLimit;
use crate::state::{DedupWindow, GroupCommand, SubscriptionGroup, TopicCommand};

const NOW_MS: i64 = 1_795_248_170_000;

#[derive(Debug)]
struct StoppedClock;

impl Clock for StoppedClock {
    fn now_ms(&self) -> i64 {
        NOW_MS
    }
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

const PROPERTY_LIST: &str = "KEYS\u{1}k\u{2}UNIQ_KEY\u{1}FD00\u{2}WAIT\u{1}true\u{2}TAGS\u{1}TagA";

fn send_request(topic: &str) -> SendRequest<'_> {
    SendRequest {
        topic,
        queue_id: 1,
        sys_flag: 0,
        born_timestamp_ms: 1_795_248_168_603,
        flag: 9,
        properties: PROPERTY_LIST,
        reconsume_times: 2,
        max_reconsume_times: None,
        is_batch: false,
        body: b"",
        born_host: "127.0.0.2:4000".parse().unwrap(),
    }
}

/// This constant and the next two are the error categories that `SendFixture::send_error_kind` returns.
const ILLEGAL_MESSAGE: &str = "the message is illegal";
const ILLEGAL_TOPIC_OR_QUEUE: &str = "the topic or queue is illegal";
const FORBIDDEN_SEND: &str = "it is forbidden";

struct SendFixture {
    settings: SendSettings,
    state: State,
    keys: ProducerKeys,
    cache: TopicCache,
    out: RecordBuffer,
    /// If true, the encoder is told that the consumer group holds a queue lock.
    is_locked: bool,
}

impl SendFixture {
    fn new() -> Self {
        let state = State::default();
        for name in ["T", "%RETRY%G", "%RETRY%gone", "SELF_TEST_TOPIC"] {
            state.topics.apply(TopicCommand::Put(Topic::new(name, 2, 6))).unwrap();
        }
        state.groups.apply(GroupCommand::Put(SubscriptionGroup::new("G"))).unwrap();
        let host = "127.0.0.1:10911".parse().unwrap();
        let env = BrokerEnv {
            clock: Arc::new(StoppedClock),
            threads: World::system().threads,
            process_id: 1,
            salt: 2,
            memory_bytes: 0,
        };
        let half_message_limit = Arc::new(HalfMessageLimit::new(1));
        let traffic = Arc::new(Traffic::new(env.clock.clone(), &[]));
        let config = DynamicConfig { message_bytes: 100, ..DynamicConfig::default() };
        let dynamic_config = Arc::new(DynamicConfigStore::new(state.config_overrides.clone(), config));
        let waiting_room = Arc::new(crate::produce::waiting_room::WaitingRoom::new(|| 6));
        let limits = SendLimits { entry_bytes: 1000, delay_levels: 18, half_message_limit, waiting_room };
        let settings = SendSettings::new("C1", host, dynamic_config, limits, traffic, &env);
        let keys = ProducerKeys::new(DedupWindow::default(), World::system().disk, Path::new(""));
        let (cache, out) = (TopicCache::default(), RecordBuffer::default());
        Self { settings, state, keys, cache, out, is_locked: false }
    }

    /// Validates and encodes a send into `self.out`, without storing it.
    fn send(&mut self, header: &SendRequest<'_>, body: &[u8]) -> Result<EncodedSend, SendError> {
        let Self { settings, state, keys, cache, out, is_locked } = self;
        encode_send(settings, state, keys, |_| *is_locked, cache, &SendRequest { body, ..*header }, out)
    }

    /// Sends a message and returns the kind of the resulting error.
    fn send_error_kind(&mut self, header: &SendRequest<'_>, body: &[u8]) -> &'static str {
        let before = (self.out.bytes.len(), self.out.keys.len());
        let error = self.send(header, body).unwrap_err();
        let after = (self.out.bytes.len(), self.out.keys.len());
        assert_eq!(after, before, "a refused send left something behind");
        match error {
            SendError::Refused(
                Error::MessageIllegal { .. } | Error::DelayLevel(_) | Error::InvalidDeliveryTime(_),
            ) => ILLEGAL_MESSAGE,
            SendError::Refused(Error::Name(_) | Error::NoSendQueue { .. }) => ILLEGAL_TOPIC_OR_QUEUE,
            SendError::Refused(Error::SendForbidden(_)) => FORBIDDEN_SEND,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the record that was encoded last.
    fn last_record(&self) -> RecordView<'_> {
        RecordIter::new(&self.out.bytes).last().unwrap().unwrap()
    }
}

#[test]
fn record_equals_that_of_a_5_x_broker() {
    let mut f = SendFixture::new();
    assert_eq!(
        f.send(&send_request("T"), b"hello"),
        Ok(EncodedSend { queue_id: 1, records: 1, may_be_duplicate: false, is_timer: false })
    );
    let record = RecordIter::new(&f.out.bytes).next().unwrap().unwrap();
    let expected = format!(
        "{PROPERTY_LIST}\u{2}MSG_REGION\u{1}DefaultRegion\u{2}TRACE_ON\u{1}true\u{2}CLUSTER\u{1}C1\u{2}"
    );
    assert_eq!(record.properties(), expected);
    assert_eq!((record.topic(), record.body(), record.queue_id()), ("T", b"hello".as_slice(), 1));
    assert_eq!((record.flag(), record.reconsume_times(), record.sys_flag()), (9, 2, 0));
    assert_eq!(record.born_host(), "127.0.0.2:4000".parse().unwrap());
    assert_eq!(record.store_host(), "127.0.0.1:10911".parse().unwrap());
    assert_eq!((record.queue_offset(), record.physical_offset(), record.store_timestamp_ms()), (0, 0, 0));
    assert_eq!(f.out.keys, "FD00");
}

#[test]
fn resent_message_does_not_accumulate_broker_properties() {
    let mut f = SendFixture::new();
    let list = "CLUSTER\u{1}old\u{2}TAGS\u{1}a\u{2}TRACE_ON\u{1}false\u{2}";
    f.send(&SendRequest { properties: list, ..send_request("T") }, b"x").unwrap();
    let record = RecordIter::new(&f.out.bytes).next().unwrap().unwrap();
    let names: Vec<_> = properties::iter(record.properties()).map(|(name, _)| name).collect();
    assert_eq!(names, ["TAGS", "UNIQ_KEY", "MSG_REGION", "TRACE_ON", "CLUSTER"]);
    assert_eq!(record.property("CLUSTER"), Some("C1"));
    assert_eq!(record.property("UNIQ_KEY"), Some(f.out.keys.as_str()));
}

#[test]
fn client_cannot_set_the_properties_of_the_broker() {
    let mut f = SendFixture::new();
    let forged = ["ORIGIN_GROUP", "RESENT_FROM", "REAL_TOPIC", "TIMER_OUT_MS", "POP_CK", "RETRY_TOPIC"];
    for (topic, more, is_batch, kept) in [
        ("T", "", false, None),
        ("T", "", true, None),
        ("T", "DELAY\u{1}1", false, None),
        ("T", "TIMER_DELAY_MS\u{1}9", false, None),
        ("%RETRY%G", "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P", false, None),
        ("%RETRY%G", "DELAY\u{1}3", false, Some("RETRY_TOPIC")),
    ] {
        for name in forged {
            let list = properties::from_pairs([(name, "forged"), ("own", "1"), (name, "forged")]) + more;
            let mut batch = BytesMut::new();
            BatchMessage { flag: 0, body: b"m", properties: &list }.encode_into(&mut batch).unwrap();
            let header = SendRequest { is_batch, properties: &list, ..send_request(topic) };
            f.send(&header, if is_batch { &batch } else { b"m" }).unwrap();
            let record = f.last_record();
            assert_eq!(record.properties().contains("forged"), kept == Some(name), "{header:?}");
            assert_eq!(record.property("own"), Some("1"));
        }
    }
}

#[test]
fn delivered_timer_message_that_is_sent_again_waits_for_its_new_time() {
    let mut f = SendFixture::new();
    let mut list = String::new();
    for (name, value, delay_ms) in [
        ("TIMER_DELAY_SEC", 2, 2000),
        ("TIMER_DELAY_SEC", 2, 2000),
        ("TIMER_DELAY_SEC", 5, 5000),
        ("TIMER_DELAY_MS", 700, 700),
        ("TIMER_DELIVER_MS", NOW_MS + 1500, 1500),
        ("TIMER_DELAY_SEC", 1, 1000),
    ] {
        list = properties::set(&list, name, &value.to_string());
        assert!(f.send(&SendRequest { properties: &list, ..send_request("T") }, b"x").unwrap().is_timer);
        list = f.last_record().properties().to_owned();
        assert_eq!(raftmq_message::timer::due_ms(&list), NOW_MS + delay_ms, "{list:?}");
    }
}

#[test]
fn invalid_send_is_refused_with_its_own_error() {
    let mut f = SendFixture::new();
    fn send_with_properties(list: &str) -> SendRequest<'_> {
        SendRequest { properties: list, ..send_request("T") }
    }
    let long = "x".repeat(33_000);
    let almost = format!("K\u{1}{}", "x".repeat(990));
    let long_group = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{}\u{2}", "p".repeat(256));
    let cases = [
        (send_request("a b"), "x", ILLEGAL_TOPIC_OR_QUEUE),
        (send_request("SELF_TEST_TOPIC"), "x", FORBIDDEN_SEND),
        (send_request("SCHEDULE_TOPIC_XXXX"), "x", FORBIDDEN_SEND),
        (send_request("T"), "", ILLEGAL_MESSAGE),
        (send_request("T"), &long, ILLEGAL_MESSAGE),
        (SendRequest { queue_id: 2, ..send_request("T") }, "x", ILLEGAL_TOPIC_OR_QUEUE),
        (SendRequest { sys_flag: 4, ..send_request("T") }, "x", ILLEGAL_MESSAGE),
        (SendRequest { sys_flag: 12, ..send_request("T") }, "x", ILLEGAL_MESSAGE),
        (send_with_properties("TRAN_MSG\u{1}true\u{2}"), "x", ILLEGAL_MESSAGE),
        (send_with_properties(&long_group), "x", ILLEGAL_MESSAGE),
        (send_request("rmq_sys_wheel_timer"), "x", FORBIDDEN_SEND),
        (send_with_properties("DELAY\u{1}soon\u{2}"), "x", ILLEGAL_MESSAGE),
        (send_with_properties("TIMER_DELAY_SEC\u{1}259201\u{2}"), "x", ILLEGAL_MESSAGE),
        (SendRequest { properties: &long, ..send_request("T") }, "x", ILLEGAL_MESSAGE),
        (send_with_properties(&almost), "x", ILLEGAL_MESSAGE),
        (SendRequest { is_batch: true, ..send_request("T") }, "x", ILLEGAL_MESSAGE),
        (SendRequest { is_batch: true, ..send_request("%RETRY%G") }, "x", ILLEGAL_MESSAGE),
    ];
    for (header, body, code) in cases {
        assert_eq!(f.send_error_kind(&header, body.as_bytes()), code, "{header:?}");
    }
    assert_eq!(f.send(&send_request("U"), b"x"), Err(SendError::Missing(MissingTarget::Topic)));
    // The retry topic exists, but its group does not.
    let gone = SendError::Missing(MissingTarget::Retry("gone".into()));
    assert_eq!(f.send(&send_request("%RETRY%gone"), b"x"), Err(gone));
    assert!(f.send(&send_with_properties("DELAY\u{1}0\u{2}"), b"x").is_ok());
}

#[test]
fn batch_becomes_consecutive_records() {
    let mut f = SendFixture::new();
    let mut body = BytesMut::new();
    for (flag, properties) in [(1, "UNIQ_KEY\u{1}A\u{2}"), (2, "UNIQ_KEY\u{1}B")] {
        BatchMessage { flag, body: b"m", properties }.encode_into(&mut body).unwrap();
    }
    let list = "TAGS\u{1}first\u{2}UNIQ_KEY\u{1}whole\u{2}";
    let header = SendRequest { is_batch: true, properties: list, ..send_request("T") };
    assert_eq!(
        f.send(&header, &body),
        Ok(EncodedSend { queue_id: 1, records: 2, may_be_duplicate: false, is_timer: false })
    );
    let records: Vec<_> = RecordIter::new(&f.out.bytes).map(Result::unwrap).collect();
    let seen: Vec<_> =
        records.iter().map(|r| (r.flag(), r.property("UNIQ_KEY"), r.property("TAGS"))).collect();
    assert_eq!(seen, [(1, Some("A"), None), (2, Some("B"), None)]);
    body.truncate(body.len() - 1);
    assert_eq!(f.send_error_kind(&header, &body), ILLEGAL_MESSAGE);
}

#[test]
fn send_without_queue_is_assigned_round_robin() {
    let mut f = SendFixture::new();
    let header = SendRequest { queue_id: -1, ..send_request("T") };
    let queues: Vec<_> = (0..4).map(|_| f.send(&header, b"x").unwrap().queue_id).collect();
    assert!(queues == [0, 1, 0, 1] || queues == [1, 0, 1, 0], "{queues:?}");
}

#[test]
fn send_uses_changed_topic() {
    let mut f = SendFixture::new();
    let header = SendRequest { queue_id: 3, ..send_request("T") };
    assert_eq!(f.send_error_kind(&header, b"x"), ILLEGAL_TOPIC_OR_QUEUE);
    f.state.topics.apply(TopicCommand::Put(Topic::new("T", 4, 6))).unwrap();
    assert!(f.send(&header, b"x").is_ok());
    f.state.topics.apply(TopicCommand::Delete { name: "T".into() }).unwrap();
    assert_eq!(f.send(&header, b"x"), Err(SendError::Missing(MissingTarget::Topic)));
}

#[test]
fn delayed_message_keeps_its_original_topic_and_queue() {
    let mut f = SendFixture::new();
    let list = "TAGS\u{1}a\u{2}UNIQ_KEY\u{1}FD00\u{2}DELAY\u{1}3";
    let added = "MSG_REGION\u{1}DefaultRegion\u{2}TRACE_ON\u{1}true\u{2}CLUSTER\u{1}C1\u{2}";
    let own = "TAGS\u{1}a\u{2}UNIQ_KEY\u{1}FD00\u{2}";
    let stored = Ok(EncodedSend { queue_id: 1, records: 1, may_be_duplicate: false, is_timer: false });
    assert_eq!(f.send(&SendRequest { properties: list, ..send_request("T") }, b"x"), stored);
    let record = f.last_record();
    assert_eq!((record.topic(), record.queue_id()), ("SCHEDULE_TOPIC_XXXX", 2));
    let expected = format!("{own}DELAY\u{1}3\u{2}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}1\u{2}{added}");
    assert_eq!(record.properties(), expected);

    let list = format!("{own}TIMER_DELAY_MS\u{1}250");
    let stored = stored.map(|stored| EncodedSend { is_timer: true, ..stored });
    assert_eq!(f.send(&SendRequest { properties: &list, ..send_request("T") }, b"x"), stored);
    let record = f.last_record();
    assert_eq!((record.topic(), record.queue_id()), ("rmq_sys_wheel_timer", 0));
    assert_eq!(record.property("TIMER_OUT_MS"), Some((NOW_MS + 250).to_string().as_str()));
    assert_eq!((record.property("REAL_TOPIC"), record.property("REAL_QID")), (Some("T"), Some("1")));
    assert_eq!(f.out.keys, "FD00FD00");
}

#[test]
fn delay_properties_count_towards_the_length_limit() {
    let mut f = SendFixture::new();
    f.settings.entry_bytes = 1 << 20;
    let list = |delay: &str, len: usize| format!("{delay}K\u{1}{}\u{2}UNIQ_KEY\u{1}A", "x".repeat(len));
    let len = 32_767 - list("", 0).len() - 1 - f.settings.broker_properties[1].len();
    fn send_with_properties(list: &str) -> SendRequest<'_> {
        SendRequest { properties: list, ..send_request("T") }
    }
    assert!(f.send(&send_with_properties(&list("", len)), b"x").is_ok());
    assert_eq!(f.send_error_kind(&send_with_properties(&list("", len + 1)), b"x"), ILLEGAL_MESSAGE);
    let delay = "DELAY\u{1}1\u{2}";
    let len = len - "DELAY\u{1}1\u{2}REAL_TOPIC\u{1}T\u{2}REAL_QID\u{1}1\u{2}".len();
    assert!(f.send(&send_with_properties(&list(delay, len)), b"x").is_ok());
    assert_eq!(f.send_error_kind(&send_with_properties(&list(delay, len + 1)), b"x"), ILLEGAL_MESSAGE);
}

#[test]
fn delayed_message_that_would_outgrow_an_entry_is_refused() {
    let mut f = SendFixture::new();
    let list = |delay: &str, len: usize| format!("{delay}K\u{1}{}\u{2}UNIQ_KEY\u{1}A", "x".repeat(len));
    fn send_with_properties(list: &str) -> SendRequest<'_> {
        SendRequest { properties: list, ..send_request("T") }
    }
    for (delay, growth) in [
        ("", 0),
        ("DELAY\u{1}1\u{2}", DELAYED_MESSAGE_GROWTH_BYTES_MAX),
        ("TIMER_DELAY_MS\u{1}9\u{2}", DELAYED_MESSAGE_GROWTH_BYTES_MAX),
    ] {
        f.send(&send_with_properties(&list(delay, 0)), b"x").unwrap();
        let free_bytes = f.settings.entry_bytes - growth - f.last_record().total_size();
        assert!(f.send(&send_with_properties(&list(delay, free_bytes)), b"x").is_ok(), "{delay}");
        assert_eq!(
            f.send_error_kind(&send_with_properties(&list(delay, free_bytes + 1)), b"x"),
            ILLEGAL_MESSAGE,
            "{delay}"
        );
    }
}

#[test]
fn half_message_keeps_its_original_queue_and_drops_its_delay() {
    let mut f = SendFixture::new();
    f.settings.entry_bytes = 2000;
    let list = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}shop.order\u{2}UNIQ_KEY\u{1}FD00\u{2}DELAY\u{1}3\u{2}";
    let header = SendRequest { properties: list, sys_flag: 5, reconsume_times: 0, ..send_request("T") };
    assert_eq!(
        f.send(&header, b"x"),
        Ok(EncodedSend { queue_id: 1, records: 1, may_be_duplicate: false, is_timer: false })
    );
    let record = f.last_record();
    assert_eq!((record.topic(), record.queue_id(), record.sys_flag()), ("RMQ_SYS_TRANS_HALF_TOPIC", 0, 1));
    assert_eq!((record.property("REAL_TOPIC"), record.property("REAL_QID")), (Some("T"), Some("1")));
    assert_eq!((record.property("DELAY"), record.property("TRAN_MSG")), (None, Some("true")));
    // Old clients leave the transaction properties on a message that they send back. It is delayed, not stored as a half message.
    f.send(&SendRequest { reconsume_times: 1, ..header }, b"x").unwrap();
    assert_eq!((f.last_record().topic(), f.last_record().sys_flag()), ("SCHEDULE_TOPIC_XXXX", 1));
    f.settings.half_message_limit = Arc::new(HalfMessageLimit::new(0));
    assert!(matches!(f.send(&header, b"x"), Err(SendError::Refused(Error::LimitReached(_)))));
}

#[test]
fn delayed_or_transactional_batch_is_refused() {
    let mut f = SendFixture::new();
    for (shared, own) in [
        ("DELAY\u{1}1", ""),
        ("", "DELAY\u{1}1"),
        ("", "TIMER_DELAY_SEC\u{1}1"),
        ("TRAN_MSG\u{1}true", ""),
        ("", "TRAN_MSG\u{1}true"),
    ] {
        let mut body = BytesMut::new();
        BatchMessage { flag: 0, body: b"m", properties: own }.encode_into(&mut body).unwrap();
        let header = SendRequest { is_batch: true, properties: shared, ..send_request("T") };
        assert_eq!(f.send_error_kind(&header, &body), ILLEGAL_MESSAGE, "{shared} {own}");
    }
}

#[test]
fn message_over_its_retry_limit_becomes_a_dead_letter() {
    let mut f = SendFixture::new();
    let redelivered = |times, max| SendRequest {
        reconsume_times: times,
        max_reconsume_times: max,
        properties: "UNIQ_KEY\u{1}A\u{2}DELAY\u{1}5\u{2}",
        ..send_request("%RETRY%G")
    };
    for header in [redelivered(16, None), redelivered(2, Some(2))] {
        f.send(&header, b"x").unwrap();
        let record = f.last_record();
        assert_eq!((record.topic(), record.queue_id()), ("SCHEDULE_TOPIC_XXXX", 4));
        assert_eq!(record.property("REAL_TOPIC"), Some("%RETRY%G"));
    }
    let missing = Err(SendError::Missing(MissingTarget::DeadLetters("G".into())));
    for header in [redelivered(17, None), redelivered(3, Some(2)), redelivered(0, Some(-1))] {
        assert_eq!(f.send(&header, b"x"), missing);
    }
    f.state.topics.apply(TopicCommand::Put(Topic::new("%DLQ%G", 1, 6))).unwrap();
    f.send(&redelivered(17, None), b"x").unwrap();
    let record = f.last_record();
    assert_eq!((record.topic(), record.queue_id(), record.reconsume_times()), ("%DLQ%G", 0, 17));
    assert_eq!((record.property("DELAY"), record.property("REAL_TOPIC")), (Some("-1"), None));

    // A client that holds locks consumes in order, and sends back only messages that it will not retry.
    for (is_locked, topic) in [(false, "SCHEDULE_TOPIC_XXXX"), (true, "%DLQ%G")] {
        f.is_locked = is_locked;
        f.send(&redelivered(2, Some(2)), b"x").unwrap();
        assert_eq!(f.last_record().topic(), topic);
    }
}
