//! Finds the settings and the messages of one topic in a backup.

use std::collections::VecDeque;

use anyhow::{Context, bail};
use bytes::Bytes;
use raftmq_api::text::{counted, quoted};
use raftmq_broker::queue::retry_queues::is_resent_into_child;
use raftmq_broker::state::{Removal, Removals, State, Topic, TopicCommand, Topics};
use raftmq_client::MessageExt;
use raftmq_message::record::{RecordIter, RecordView, sys_flag};
use raftmq_raft::{MessagePosition, Table, commands, snapshot_tables};
use raftmq_store::{FRAME_HEADER_BYTES, FrameKind};

use super::source::BackupLog;
use crate::cli::log_reader::{Found, Frame, Frames};

/// A topic from its creation to its deletion. A name that is used again has several.
#[derive(Default)]
pub(super) struct Incarnation {
    pub(super) settings: Option<Topic>,
    pub(super) messages: u64,
    /// The number of these messages that were in light queues too.
    pub(super) in_light_queues: u64,
    /// The number of queues that the messages need. The topic may have shrunk since they were stored.
    pub(super) queues: u32,
    /// The physical offset of the first entry with a message.
    start: u64,
    before_entry: u64,
}

/// Returns the incarnation of `name` that has messages: the only one, or the last before `before_entry`.
pub(super) async fn find(
    backup: &BackupLog,
    name: &str,
    before_entry: Option<u64>,
) -> anyhow::Result<Incarnation> {
    let mut frames = Frames::new(backup.clone(), backup.extent())?;
    let mut found = Vec::new();
    let mut current = Incarnation { settings: first_settings(backup, name).await?, ..Incarnation::default() };
    while before_entry.is_none_or(|end| current.before_entry < end)
        && let Some(frame) = next_entry(&mut frames).await?
        && before_entry.is_none_or(|end| frame.header.index < end)
    {
        for command in commands(change_of(&frame)) {
            match (command.decode_as::<Topics>(), command.decode_as::<Removals>()) {
                (Some(TopicCommand::Put(topic)), _) if topic.name == name => current.settings = Some(topic),
                (Some(TopicCommand::Add { value, .. }), _) if value.name == name => {
                    current.settings.get_or_insert(value);
                }
                (_, Some(Removal::Topic(topic))) if topic == name => found.push(std::mem::take(&mut current)),
                _ => {}
            }
        }
        for (queue, record) in records_of(&frame, name)? {
            if current.messages == 0 {
                current.start = frame.header.physical_offset;
            }
            current.messages += 1;
            current.in_light_queues +=
                u64::from(RecordView::parse(&record)?.sys_flag() & sys_flag::IN_LIGHT_QUEUES != 0);
            current.queues = current.queues.max(queue + 1);
        }
        current.before_entry = frame.header.index + 1;
    }
    found.push(current);
    found.retain(|incarnation| incarnation.messages > 0 && incarnation.settings.is_some());
    if found.len() > 1 && before_entry.is_none() {
        let choice = |own: &Incarnation| {
            format!("--before-entry {} for {}", own.before_entry, counted(own.messages, "message"))
        };
        let choices: Vec<_> = found.iter().map(choice).collect();
        bail!(
            "the topic {name} was deleted and created again, so it has several versions. Choose one of \
             these versions (the oldest is first): {}",
            choices.join("; ")
        );
    }
    found.pop().with_context(|| {
        format!(
            "the backup has no messages of {}; `raftmq log messages` shows the messages in the backup",
            quoted(name)
        )
    })
}

/// Returns the settings that the topic had where the backup begins.
async fn first_settings(backup: &BackupLog, name: &str) -> anyhow::Result<Option<Topic>> {
    let Some(snapshot) = backup.snapshot().await? else { return Ok(None) };
    let mut images = snapshot_tables(&snapshot)?;
    images.retain(|image| image.table == Topics::ID);
    let state = State::default();
    state.tables().restore(&images)?;
    Ok(state.topics.get(name).map(|topic| Topic::clone(&topic)))
}

async fn next_entry(frames: &mut Frames<BackupLog>) -> anyhow::Result<Option<Frame>> {
    loop {
        match frames.next().await? {
            Some(Found::Frame(frame)) if frame.is_entry() => return Ok(Some(frame)),
            Some(Found::Frame(_)) => {}
            Some(Found::Corruption(corruption)) => {
                bail!(
                    "{}; to restore the intact part, find the first corrupt entry with `raftmq log \
                     verify`, and give its index to --before-entry",
                    corruption.description
                )
            }
            None => return Ok(None),
        }
    }
}

fn change_of(frame: &Frame) -> &[u8] {
    match frame.header.kind {
        FrameKind::Command => &frame.bytes[FRAME_HEADER_BYTES..],
        FrameKind::Messages => &frame.bytes[FRAME_HEADER_BYTES..frame.header.records_at()],
        _ => &[],
    }
}

/// Returns the records of an entry that are in a queue of the topic, each with that queue.
fn records_of(frame: &Frame, name: &str) -> anyhow::Result<VecDeque<(u32, Bytes)>> {
    let records = frame.records();
    let mut found = VecDeque::new();
    for record in RecordIter::new(&records) {
        let record = record.with_context(|| format!("read a message of entry {}", frame.header.index))?;
        let position = MessagePosition {
            queue_offset: record.queue_offset().cast_unsigned(),
            physical_offset: record.physical_offset().cast_unsigned(),
        };
        // Such a copy was meant for one consumer group, and its original is restored anyway.
        if record.topic() == name && position.is_in_queue() && !is_resent_into_child(&record) {
            found.push_back((record.queue_id().try_into()?, records.slice_ref(record.bytes())));
        }
    }
    Ok(found)
}

/// Reads the messages of an incarnation in the order of the log. Compressed bodies stay compressed.
pub(super) struct TopicMessages<'a> {
    frames: Frames<BackupLog>,
    name: &'a str,
    remaining: u64,
    records: VecDeque<(u32, Bytes)>,
}

impl<'a> TopicMessages<'a> {
    pub(super) fn new(backup: &BackupLog, name: &'a str, incarnation: &Incarnation) -> anyhow::Result<Self> {
        let mut frames = Frames::new(backup.clone(), backup.extent())?;
        frames.seek(incarnation.start, None);
        Ok(Self { frames, name, remaining: incarnation.messages, records: VecDeque::new() })
    }

    pub(super) async fn next(&mut self) -> anyhow::Result<Option<MessageExt>> {
        while self.remaining > 0 {
            if let Some((_, record)) = self.records.pop_front() {
                self.remaining -= 1;
                // The copy keeps a small message from holding a whole file of the backup in memory.
                let record = Bytes::copy_from_slice(&record);
                let stored = RecordView::parse(&record)?;
                let body = record.slice_ref(stored.body());
                let decoded = MessageExt::decode_records(&record, "")?.pop();
                return Ok(decoded.map(|decoded| MessageExt {
                    body,
                    sys_flag: stored.sys_flag(),
                    ..decoded
                }));
            }
            let frame = next_entry(&mut self.frames)
                .await?
                .context("the backup has changed while this command was reading it")?;
            self.records = records_of(&frame, self.name)?;
        }
        Ok(None)
    }
}
