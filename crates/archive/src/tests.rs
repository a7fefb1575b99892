//! Tests of the whole crate, with a bucket in memory.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use raftmq_message::record::patch_positions;
use raftmq_message::{RecordParts, RecordView};
use raftmq_world::World;

use crate::*;

const SEGMENT: u64 = 1 << 30;
const GROUP: &str = "0123456789";

/// Returns a message of queue 1 of the topic `t`. Its position and its store time follow from its offset.
fn record(start: u64, offset: u64, body_bytes: usize) -> Bytes {
    let parts = RecordParts {
        topic: "t",
        queue_id: 1,
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: 1,
        born_host: ([127, 0, 0, 1], 1).into(),
        store_host: ([127, 0, 0, 1], 2).into(),
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: &vec![offset as u8; body_bytes],
        properties: &[&format!("KEYS\u{1}k{offset} all")],
    };
    let mut record = Vec::new();
    parts.encode_into(&mut record).unwrap();
    patch_positions(&mut record, offset as _, (start + offset * 1000) as _, offset as i64 * 10).unwrap();
    record.into()
}

#[derive(Default)]
struct Fixture {
    catalog: Arc<Catalog>,
    bucket: Arc<MemoryBucket>,
    /// Each object lists this many idle topics with long names.
    idle_topics: usize,
}

impl Fixture {
    /// Returns a member with an empty cache.
    fn member(&self) -> Archive {
        let options = ArchiveOptions { bucket: self.bucket.clone(), cache_bytes: 6 << 20 };
        Archive::new(self.catalog.clone(), Some(options), World::system().threads)
    }

    fn begin(&self, group: &str) -> ObjectId {
        let attempt = self.catalog.next_attempt();
        let start = self.catalog.end();
        assert!(self.catalog.apply(CatalogCommand::Begin {
            attempt,
            start,
            folder: "b".into(),
            group: group.into()
        }));
        ObjectId { start, class: Class::of(None), term: 7, attempt }
    }

    fn join(&self, ObjectId { attempt, class, .. }: ObjectId) {
        if self.catalog.class_of("t") != Some(class) {
            self.catalog.apply(CatalogCommand::Join {
                attempt,
                topic: "t".into(),
                class,
                first_offsets: Vec::new(),
            });
        }
    }

    async fn upload(&self, id: ObjectId, offsets: Range<u64>, body_bytes: usize) -> Object {
        self.join(id);
        let build = async |parts: PartSender| {
            let mut builder = ObjectBuilder::new(id);
            (0..self.idle_topics).for_each(|number| builder.begin_queue(&format!("{number:0120}"), 0, 1));
            builder.begin_queue("t", 0, 5);
            builder.begin_queue("t", 1, offsets.start);
            offsets
                .clone()
                .for_each(|offset| builder.add(&record(id.start, offset, body_bytes), -3).unwrap());
            assert!(builder.add(&record(id.start, offsets.end + 1, 0), 0).is_err());
            let object = builder.finish(offsets.end as i64 * 10 - 1);
            while let Some(part) = builder.take_part() {
                parts.send(part).await?;
            }
            Ok::<_, BucketError>(object)
        };
        self.member().folder("b", GROUP.into()).unwrap().upload(id, build).await.unwrap()
    }

    fn add(&self, object: Object) -> bool {
        let end = object.id.start + SEGMENT;
        self.catalog.apply(CatalogCommand::Add { attempt: object.id.attempt, end, objects: vec![object] })
    }

    /// Archives a segment, and returns the key of its object.
    async fn archive(&self, offsets: Range<u64>, body_bytes: usize) -> String {
        let object = self.upload(self.begin(GROUP), offsets, body_bytes).await;
        assert!(self.add(object));
        self.catalog.objects().key(object.id)
    }
}

async fn read<T>(read: impl Fn() -> Result<T, ReadError>) -> Result<T, ReadError> {
    with_loads(Duration::from_secs(600), |reading| async { reading.run(&read) }).await?
}

fn topic(archive: &Archive) -> ArchivedTopic<'_> {
    archive.topic("t", archive.catalog().end()).unwrap()
}

async fn message_from(archive: &Archive, offset: u64) -> Result<Option<Bytes>, ReadError> {
    let queue = ArchivedQueue::new(topic(archive), 1);
    read(|| queue.units(offset, 1)?.map(|found| found.record(&found.units[0])).transpose()).await
}

/// Reads a message of the first segment by its offset, its position and its key.
async fn read_in_all_ways(archive: &Archive, offset: u64) -> [Result<Option<Bytes>, ReadError>; 3] {
    let by_key =
        || Ok(topic(archive).find_key(&format!("k{offset}"), 0..=i64::MAX, 9, |_| true)?.records.pop());
    [
        message_from(archive, offset).await,
        read(|| archive.record_at(0, offset as u32 * 1000)).await,
        read(by_key).await,
    ]
}

fn hexadecimal(bytes: &[u8]) -> String {
    let line = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    bytes.chunks(48).map(line).collect()
}

#[tokio::test]
async fn golden_object_is_read_and_written() {
    let fixture = Fixture::default();
    let key = fixture.archive(0..3, 4).await;
    assert_eq!(key, "b/0123456789/00000000000000000000-0-7-1");
    let written = fixture.bucket.0.lock()[&key].clone();
    let text = hexadecimal(&written);
    assert_eq!(text, include_str!("golden.txt"), "what is written now:\n{text}");
    assert_eq!(read_in_all_ways(&fixture.member(), 2).await, [(); 3].map(|()| Ok(Some(record(0, 2, 4)))));
    let object = *fixture.catalog.objects().all().next().unwrap();
    let mut footer = &written[written.len() - 24..];
    assert_eq!((object.bytes(), object.directory.at), (written.len() as u64, footer.get_u64_le()));
}

#[tokio::test]
async fn every_flipped_byte_is_named_and_never_served() {
    let fixture = Fixture::default();
    let key = fixture.archive(0..2, 4).await;
    let intact = fixture.bucket.0.lock()[&key].clone();
    for at in 0..intact.len() - 24 {
        let mut bytes = intact.to_vec();
        bytes[at] ^= 1;
        fixture.bucket.0.lock().insert(key.clone(), bytes.into());
        let member = fixture.member();
        for outcome in read_in_all_ways(&member, 1).await {
            let is_named = matches!(&outcome, Err(ReadError::Damaged(text)) if text.contains(&key));
            assert!(is_named || outcome == Ok(Some(record(0, 1, 4))), "byte {at}: {outcome:?}");
        }
        assert_eq!(member.cache_status().damages.len(), 1, "byte {at}");
    }
}

#[tokio::test]
async fn object_larger_than_the_cache_is_read_and_searched() {
    let fixture = Fixture::default();
    fixture.archive(0..10_000, 800).await;
    let member = fixture.member();
    let queue = ArchivedQueue::new(topic(&member), 1);
    for offset in 0..10_000 {
        queue.load_ahead(offset);
        assert_eq!(
            read_in_all_ways(&member, offset).await,
            [(); 3].map(|()| Ok(Some(record(0, offset, 800))))
        );
        assert!(member.cache_status().cached_bytes <= 6 << 20);
    }
    assert!(member.cache_status().reads < 40, "{:?}", member.cache_status());
    assert_eq!(read(|| member.record_at(0, 1001)).await, Ok(None));
    assert_eq!(read(|| queue.offset_at_time(20_471)).await, Ok(Some(2048)));
    assert_eq!(read(|| queue.offset_from(4_096_000)).await, Ok(Some(4096)));
    let newest = read(|| topic(&member).find_key("all", 0..=i64::MAX, 2, |_| true)).await.unwrap();
    assert_eq!(newest.records, [record(0, 9999, 800), record(0, 9998, 800)]);
}

#[tokio::test]
async fn search_ends_although_its_directories_do_not_fit_into_the_cache() {
    // The cache has room for two directories of the first size, and for none of the second.
    for idle_topics in [5_000, 12_000] {
        let fixture = Fixture { idle_topics, ..Fixture::default() };
        for offset in 0..16 {
            fixture.archive(offset..offset + 1, 0).await;
        }
        for offset in [0, 5, 15] {
            let member = fixture.member();
            let queue = ArchivedQueue::new(topic(&member), 1);
            let bounded = || {
                assert!(member.cache_status().reads < 10, "the search starts over");
                queue.units(offset, 1)?.map(|found| found.record(&found.units[0])).transpose()
            };
            assert_eq!(read(bounded).await, Ok(Some(record(offset * SEGMENT, offset, 0))));
        }
    }
}

#[tokio::test]
async fn search_passes_idle_objects_gaps_and_the_damage_of_others() {
    let runs = [0..2, 2..2, 2..4, 4..6, 9..9, 9..9, 9..11, 11..13, 13..13];
    for missing in 0..=runs.len() {
        let fixture = Fixture::default();
        for (at, run) in runs.iter().enumerate() {
            let key = fixture.archive(run.clone(), 0).await;
            fixture.bucket.0.lock().retain(|own, _| at != missing || *own != key);
        }
        let member = fixture.member();
        for offset in 0..14 {
            let found = message_from(&member, offset).await;
            let found =
                found.map(|own| own.map(|own| RecordView::parse(&own).unwrap().queue_offset() as u64));
            let expected = Ok(runs.iter().cloned().flatten().find(|own| *own >= offset));
            match runs.iter().position(|run| run.contains(&offset)) {
                Some(at) if at == missing => assert!(matches!(found, Err(ReadError::Damaged(_)))),
                None if missing < runs.len() => assert!(found.is_err() || found == expected),
                _ => assert_eq!(found, expected, "offset {offset} without object {missing}"),
            }
        }
    }
}

#[tokio::test]
async fn topic_that_is_deleted_during_an_upload_leaves_nothing_to_its_successor() {
    let fixture = Fixture::default();
    fixture.archive(0..2, 1).await;
    let id = fixture.begin(GROUP);
    fixture.catalog.forget_topic("t");
    assert!(fixture.add(fixture.upload(id, 2..4, 1).await));
    fixture.archive(0..3, 2).await;
    assert!(!fixture.catalog.apply(CatalogCommand::Expire {
        topic: "t".into(),
        joined: 1,
        start: SEGMENT,
        first_offsets: vec![(1, 2)]
    }));
    let new = Ok(Some(record(2 * SEGMENT, 1, 2)));
    assert_eq!(read_in_all_ways(&fixture.member(), 1).await, [new.clone(), Ok(None), new]);
    for cutoff_ms in [0, 4, 5] {
        assert_eq!(
            (fixture.catalog.unneeded(), fixture.catalog.has_to_spare(cutoff_ms)),
            (vec![], cutoff_ms != 4)
        );
        fixture.catalog.apply(CatalogCommand::Spare { now_ms: cutoff_ms + 5, cutoff_ms });
    }
    assert_eq!(Vec::from_iter(fixture.catalog.unneeded().iter().map(|id| id.attempt)), [1, 2]);
}

#[tokio::test]
async fn only_own_objects_that_can_never_be_listed_are_deleted() {
    let fixture = Fixture::default();
    let member = fixture.member();
    let own = member.folder("b", GROUP.into()).unwrap();
    own.check_owner(true).await.unwrap();
    assert!(matches!(
        member.folder("b", "f123456789".into()).unwrap().check_owner(true).await,
        Err(BucketError::Refused(_))
    ));
    let late = fixture.upload(fixture.begin(GROUP), 0..2, 0).await;
    assert_eq!(own.find_garbage().await, Ok(vec![]), "the outcome is unknown");
    let listed = fixture.upload(fixture.begin(GROUP), 0..2, 0).await;
    assert_eq!([late, listed, listed].map(|object| fixture.add(object)), [false, true, false]);
    assert_eq!(own.find_garbage().await, Ok(vec![late.id]));

    let backup = fixture.catalog.capture_image()();
    let after_backup = fixture.archive(2..4, 0).await;
    fixture.catalog.restore(backup);
    let restored = member.folder("renamed", "01234567ff".into()).unwrap();
    restored.check_owner(false).await.unwrap();
    fixture.begin(&restored.group);
    fixture.begin(&restored.group);
    own.delete(listed.id).await.unwrap();
    restored.delete(late.id).await.unwrap();
    assert_eq!((restored.find_garbage().await, fixture.bucket.0.lock().len()), (Ok(vec![]), 4));
    fixture.catalog.apply(CatalogCommand::TakeOver(restored.group.clone()));
    assert_eq!(restored.find_garbage().await, Ok(vec![late.id]), "{after_backup} stays");
    restored.delete(late.id).await.unwrap();
    assert_eq!(fixture.bucket.0.lock().len(), 3);
    assert_eq!(fixture.catalog.objects().predecessors("01234567ee").len(), 2, "a copy inherits no right");
}

#[test]
fn list_for_100_tb_in_three_classes_takes_under_64_mib() {
    let fixture = Fixture::default();
    let classes = [None, Some(Duration::from_secs(1 << 25)), Some(Duration::MAX)].map(Class::of);
    let directory = Extent { at: SEGMENT / 3, stored_bytes: 70_000, plain_bytes: 90_000, checksum: u32::MAX };
    while fixture.catalog.end() < 100_000_000_000_000 {
        let id = fixture.begin(GROUP);
        let objects = classes.map(|class| Object {
            id: ObjectId { class, ..id },
            first_ms: 1 << 41,
            last_ms: 1 << 41,
            directory,
        });
        assert!(fixture.catalog.apply(CatalogCommand::Add {
            attempt: id.attempt,
            end: id.start + SEGMENT,
            objects: objects.into()
        }));
    }
    let memory: usize =
        fixture.catalog.objects().classes.values().map(|own| own.capacity() * size_of::<Object>()).sum();
    let image = bincode::serde::encode_to_vec(fixture.catalog.capture_image()(), bincode::config::standard())
        .unwrap();
    println!("{memory} bytes of memory, and {} in a checkpoint", image.len());
    assert!(memory + image.len() < 64 << 20);
}

#[tokio::test]
async fn group_goes_on_after_the_loss_of_its_bucket() {
    let fixture = Fixture::default();
    for offset in 0..300 {
        fixture.archive(offset..offset + 1, 0).await;
    }
    fixture.bucket.0.lock().clear();
    let member = fixture.member();
    let folder = member.folder("b", GROUP.into()).unwrap();
    assert!(folder.check_owner(true).await.is_err());
    folder.claim().await.unwrap();
    folder.check_owner(false).await.unwrap();
    for offset in 300..305 {
        fixture.archive(offset..offset + 1, 0).await;
    }
    folder.find_garbage().await.unwrap();
    assert!(
        member.cache_status().damages[0]
            .ends_with("resetting the consumer offsets to 1970-01-01T00:00:03.000Z")
    );
    let first = record(300 * SEGMENT, 300, 0);
    assert_eq!(message_from(&member, 300).await, Ok(Some(first.clone())));
    assert!(member.cache_status().reads < 60);
    assert!(message_from(&member, 299).await.is_err());
    let found = read(|| topic(&member).find_key("k300", 0..=i64::MAX, 9, |_| true)).await.unwrap();
    assert_eq!((found.records, found.is_partial), (vec![first], true));
}

#[tokio::test]
async fn objects_that_a_wrong_folder_lacks_are_not_damaged() {
    let fixture = Fixture::default();
    fixture.archive(0..1, 0).await;
    fixture.bucket.0.lock().clear();
    let member = fixture.member();
    assert!(member.folder("b", GROUP.into()).unwrap().find_garbage().await.is_err());
    assert!(matches!(message_from(&member, 0).await, Err(ReadError::Unavailable(_))));
    assert!(member.cache_status().damages.is_empty());
}

const LAMP: ChildName<'static> = ChildName { parent: "", queue_id: 7, name: "%LMQ%lamp" };

impl Fixture {
    /// Archives a segment in which a child has these offsets. Each message has the segment's number as its time.
    async fn index(&self, child: ChildName<'_>, offsets: Range<u64>, removed_end: u64) -> String {
        let id = ObjectId { class: Class::CHILDREN, ..self.begin(GROUP) };
        let stored_ms = (id.start / SEGMENT).cast_signed();
        let mut builder =
            ObjectBuilder::for_children(id, self.member().earlier_index(id.start).await.unwrap());
        builder.begin_child(child, offsets.start, removed_end).unwrap();
        for offset in offsets {
            let physical_offset = id.start + offset;
            let message =
                ChildMessage { offset, physical_offset, size: 9, tags_code: 3, stored_ms, topic: Some("t") };
            builder.add_to_child(message).unwrap();
            assert!(builder.add_to_child(message).is_err());
        }
        let object = builder.finish(stored_ms);
        assert!(self.add(object));
        let key = self.catalog.objects().key(id);
        self.bucket.0.lock().insert(key.clone(), builder.take_part().unwrap());
        key
    }

    /// Returns the offset and the segment's number of each archived message of [`LAMP`].
    async fn lamp(&self) -> Vec<(u64, u64)> {
        let member = self.member();
        let all = || {
            let mut found = Vec::new();
            let Some(child) = member.child(LAMP, 0..self.catalog.end())? else { return Ok(found) };
            while let Some(batch) = child.queue.units(found.last().map_or(0, |(last, _)| last + 1), 1)? {
                assert_eq!(batch.topic_of(&batch.units[0]), Some("t"));
                found.push((batch.first_offset, batch.units[0].physical_offset / SEGMENT));
            }
            assert!(found.last().is_none_or(|(_, segment)| segment.cast_signed() == child.last_ms));
            Ok(found)
        };
        read(all).await.unwrap()
    }
}

#[tokio::test]
async fn child_gets_no_message_of_an_earlier_child_with_its_name_or_id() {
    let fixture = Fixture::default();
    for offsets in [0..2, 2..2, 2..3, 3..3] {
        fixture.index(LAMP, offsets, 0).await;
    }
    assert_eq!(fixture.lamp().await, [(0, 0), (1, 0), (2, 2)]);
    fixture.index(ChildName { name: "%LMQ%other", ..LAMP }, 0..9, 0).await;
    assert_eq!(fixture.lamp().await, []);
    for offsets in [0..4, 0..1, 1..1, 1..2] {
        fixture.index(LAMP, offsets, 0).await;
    }
    assert_eq!(fixture.lamp().await, [(0, 6), (1, 8)]);
    // The leader that writes the second index does not know of the removal.
    fixture.index(LAMP, 2..3, 2).await;
    fixture.index(LAMP, 3..4, 0).await;
    assert_eq!(fixture.lamp().await, [(2, 9), (3, 10)]);
}

#[tokio::test]
async fn index_after_a_lost_one_keeps_the_earlier_messages() {
    let fixture = Fixture::default();
    fixture.index(LAMP, 0..1, 0).await;
    let key = fixture.index(LAMP, 1..2, 0).await;
    let lost = fixture.bucket.0.lock().remove(&key).unwrap();
    fixture.index(LAMP, 2..3, 0).await;
    fixture.bucket.0.lock().insert(key, lost);
    assert_eq!(fixture.lamp().await, [(0, 0), (1, 1), (2, 2)]);
}

#[tokio::test]
async fn golden_index_of_children_is_written() {
    let fixture = Fixture::default();
    let key = fixture.index(LAMP, 0..2, 0).await;
    assert_eq!(key, "b/0123456789/00000000000000000000-102-7-1");
    let text = hexadecimal(&fixture.bucket.0.lock()[&key]);
    assert_eq!(text, include_str!("golden_index.txt"), "what is written now:\n{text}");
}
