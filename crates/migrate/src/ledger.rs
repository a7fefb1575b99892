//! Remembers which messages were carried over, in a directory with one file for each batch.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_world::Disk;

/// Identifies a message by its content, because RocketMQ gives a timer a new position every two days. The
/// delivery of a delayed message has the same fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint(u128);

/// Returns the topic and the queue in which consumers get a message.
pub(crate) fn destination<'a>(record: &RecordView<'a>) -> (&'a str, i32) {
    if !matches!(record.topic(), SCHEDULE_TOPIC | TIMER_TOPIC) {
        return (record.topic(), record.queue_id());
    }
    let queue_id = record.property(names::REAL_QID).and_then(|id| id.parse().ok());
    (record.property(names::REAL_TOPIC).unwrap_or_default(), queue_id.unwrap_or(0))
}

impl Fingerprint {
    pub(crate) fn of(broker: &str, record: &RecordView<'_>) -> Self {
        let (topic, queue_id) = destination(record);
        let properties = [names::UNIQ_KEY, names::KEYS, names::TAGS, names::TIMER_OUT_MS];
        let text = format!(
            "{broker} {topic} {queue_id} {} {} {} {} {}",
            record.born_timestamp_ms(),
            record.born_host(),
            record.reconsume_times(),
            record.body_crc(),
            properties.map(|name| record.property(name).unwrap_or_default()).join("\u{2}"),
        );
        Self::of_text(&text)
    }

    pub(crate) fn of_text(text: &str) -> Self {
        Self(u128::from_be_bytes(md5::compute(text).0))
    }

    /// Tells equal messages apart. The number 0 keeps the fingerprint.
    pub(crate) fn numbered(self, number: u64) -> Self {
        Self(self.0.wrapping_add(number.into()))
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    dir: PathBuf,
    files: usize,
    pub(crate) carried: BTreeSet<Fingerprint>,
}

impl Ledger {
    pub(crate) fn read(disk: &dyn Disk, dir: PathBuf) -> anyhow::Result<Self> {
        let mut ledger = Self { dir, ..Self::default() };
        loop {
            let path = ledger.next_file();
            let Some(bytes) = disk.read(&path).with_context(|| format!("read {}", path.display()))? else {
                return Ok(ledger);
            };
            let (entries, rest) = bytes.as_chunks();
            ensure!(
                rest.is_empty(),
                "{} is corrupt: empty this file, and run the command again. The messages that were \
                 already carried over then arrive twice",
                path.display()
            );
            ledger.carried.extend(entries.iter().map(|entry| Fingerprint(u128::from_be_bytes(*entry))));
            ledger.files += 1;
        }
    }

    /// Adds messages that the new broker has acknowledged.
    pub(crate) fn add(&mut self, disk: &dyn Disk, batch: &[Fingerprint]) -> anyhow::Result<()> {
        if !batch.is_empty() {
            let path = self.next_file();
            let bytes: Vec<_> = batch.iter().flat_map(|fingerprint| fingerprint.0.to_be_bytes()).collect();
            disk.replace(&path, &bytes).with_context(|| format!("write {}", path.display()))?;
            self.carried.extend(batch);
            self.files += 1;
        }
        Ok(())
    }

    fn next_file(&self) -> PathBuf {
        self.dir.join(self.files.to_string())
    }
}
