use std::collections::BTreeMap;

use proptest::prelude::*;
use raftmq_world::OsDisk;

use super::*;
use crate::{Extractor, OpenFiles};

const PARENTS: [&str; 3] = [NO_PARENT, "a", "b"];

fn open(dir: &Path, recorded: &ViewCounters, physical_offset: u64) -> Result<ChildQueues, StoreError> {
    let files = OpenFiles::new(Arc::new(OsDisk), 16);
    let queues = ConsumeQueues::new(files, dir, 16, Extractor { properties: &[], extract: |_| 0 });
    let functions = ChildFunctions { names: |_, _| {}, removals: |_| Vec::new() };
    let view = ChildQueues { file_bytes: 8192, ..ChildQueues::new(Arc::new(queues), functions) };
    view.recover(physical_offset, recorded).map(|()| view)
}

fn change(view: &ChildQueues, change: Change) {
    view.unpublished.lock().push(change);
    view.publish().unwrap();
}

fn add(view: &ChildQueues, parent: &str, name: &str, physical_offset: u64) {
    let unit = ChildUnit { offset: 0, physical_offset, size: 1, store_timestamp_ms: physical_offset as i64 };
    change(view, Change::Message { parent: parent.into(), name: name.into(), unit });
}

fn checkpoint(view: &ChildQueues) -> ViewCounters {
    let recorded = view.counters();
    view.flush().unwrap();
    view.clean_up(0, &recorded).unwrap();
    recorded
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// The model has the physical offsets of each child's messages, and 0 for a removed one.
    #[test]
    fn children_match_a_model_through_removals_expiry_crashes_and_snapshots(
        steps in prop::collection::vec((0..40u8, 0..3usize, 0..12u8, 1..40u64), 150),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let mut view = open(dir.path(), &ViewCounters::default(), 0).unwrap();
        let mut model: BTreeMap<(&str, String), Vec<u64>> = BTreeMap::new();
        let mut end = 1;
        let mut expired = 1;
        for (kind, parent, name, count) in steps {
            let parent = PARENTS[parent];
            let key = (parent, format!("c{name}"));
            let numbered = view.snapshot().unwrap();
            match kind {
                0 if parent != NO_PARENT => {
                    view.drop_topic(parent, end).unwrap();
                    model.retain(|own, _| own.0 != parent);
                }
                1 => {
                    view = open(dir.path(), &ViewCounters::default(), end).unwrap();
                    view.restore(&numbered).unwrap();
                    expired = end;
                }
                2 | 3 => {
                    expired = expired.midpoint(end);
                    view.drop_below(expired).unwrap();
                }
                4..8 => {
                    let recorded = checkpoint(&view);
                    (0..count).for_each(|lost| add(&view, parent, &key.1, end + lost));
                    view.flush().unwrap();
                    view = open(dir.path(), &recorded, end).unwrap();
                    prop_assert_eq!(view.counters(), recorded);
                }
                8..14 => {
                    let Some(child) = view.find(parent, &key.1) else { continue };
                    let ends = vec![(child.queue_id, count)];
                    change(&view, Change::Removal(ChildRemoval::Below { parent: parent.into(), ends }));
                    model.get_mut(&key).unwrap().iter_mut().take(count as usize).for_each(|own| *own = 0);
                    model.retain(|_, messages| messages.last() != Some(&0));
                }
                _ => {
                    (end..end + count).for_each(|at| add(&view, parent, &key.1, at));
                    model.entry(key).or_default().extend(end..end + count);
                    end += count;
                }
            }
            if (1..8).contains(&kind) {
                prop_assert_eq!(view.snapshot().unwrap(), numbered);
            }
            view.queues.expire(expired);
            prop_assert_eq!(view.totals().0, model.len());
            for ((parent, name), messages) in &model {
                let child = view.find(parent, name).unwrap();
                let first = messages.partition_point(|at| *at < expired) as u64;
                prop_assert_eq!(child.unexpired_from(0, true).unwrap(), first);
                prop_assert_eq!(child.offsets().end, messages.len() as u64);
                let range = count / 2..count * 2;
                let units = child.units(range.clone(), true).unwrap();
                let expected = range.filter_map(|at| messages.get(at as usize)).filter(|at| **at >= expired);
                prop_assert!(units.iter().map(|unit| &unit.physical_offset).eq(expected));
            }
        }
    }
}

#[test]
fn removed_messages_are_told_from_those_before_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let view = open(dir.path(), &ViewCounters::default(), 0).unwrap();
    let removed_end = |view: &ChildQueues| view.find("a", "chat").unwrap().removed_end();
    (10..13).for_each(|at| add(&view, "a", "chat", at));
    assert_eq!(removed_end(&view), 0);
    change(
        &view,
        Change::Removal(ChildRemoval::Below { parent: "a".into(), ends: vec![(FIRST_CHILD_ID, 2)] }),
    );
    add(&view, "a", "chat", 13);
    assert_eq!(removed_end(&open(dir.path(), &checkpoint(&view), 14).unwrap()), 2);
    let restored = open(dir.path(), &ViewCounters::default(), 14).unwrap();
    restored.restore(&view.snapshot().unwrap()).unwrap();
    add(&restored, "a", "chat", 14);
    assert_eq!(removed_end(&restored), 0);
}

#[test]
fn every_offset_and_time_of_a_long_child_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let view = open(dir.path(), &ViewCounters::default(), 0).unwrap();
    (0..70_000).for_each(|offset| add(&view, "a", "long", 2 * offset));
    let child = view.get("a", FIRST_CHILD_ID).unwrap();
    for offset in (0..70_000).step_by(97).chain([15, 16, 17, 4096, 65_535, 65_536, 69_999]) {
        assert_eq!(child.units(offset..offset + 1, false).unwrap()[0].physical_offset, 2 * offset);
        assert_eq!(child.offset_at_time(2 * offset as i64 - 1).unwrap(), offset);
    }
}

#[test]
fn expired_files_go_and_damaged_or_lost_ones_are_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let view = open(dir.path(), &ViewCounters::default(), 0).unwrap();
    (0..4000).for_each(|at| add(&view, "a", &format!("c{}", at % 50), at));
    for (limit, is_written) in [(UNWRITTEN_BYTES_MAX, false), (8192, true)] {
        view.change_log().flush_above(limit).unwrap();
        assert_eq!(view.queues.files().disk().list(&view.dir).unwrap().is_empty(), !is_written);
    }
    checkpoint(&view);
    let files = || view.queues.files().disk().list(&view.dir).unwrap();
    let all = files().len();
    view.queues.expire(2000);
    view.drop_below(2000).unwrap();
    let recorded = checkpoint(&view);
    assert!(files().len() <= all / 2 + 2, "{} of {all}", files().len());
    let child = view.find("a", "c0").unwrap();
    assert_eq!(child.units(0..80, true).unwrap().len(), 40);
    std::fs::write(&files()[1], [7; 8192]).unwrap();
    assert!(child.units(0..80, true).unwrap_err().to_string().contains("no intact record"));
    assert!(open(dir.path(), &recorded, 4000).is_ok());
    std::fs::remove_file(&files()[0]).unwrap();
    assert!(open(dir.path(), &recorded, 4000).is_err());
}

#[test]
fn names_and_ids_survive_the_removal_of_their_neighbours_and_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let view = open(dir.path(), &ViewCounters::default(), 0).unwrap();
    // The two letters begin with the same byte.
    let name_of = |at: usize| format!("chat-{}{at}", ["é", "è"][at % 2].repeat(at % 120));
    let mut model = BTreeMap::<u32, String>::new();
    for at in 0..600 {
        let id = (FIRST_CHILD_ID..u32::MAX).find(|id| !model.contains_key(id)).unwrap();
        add(&view, "a", &name_of(at), at as u64);
        model.insert(id, name_of(at));
        if at % 200 == 199 {
            let stays = |id: u32| id % 3 == 1 && id < FIRST_CHILD_ID + 150;
            let ends = model.keys().filter(|id| !stays(**id)).map(|id| (*id, 1)).collect();
            change(&view, Change::Removal(ChildRemoval::Below { parent: "a".into(), ends }));
            model.retain(|id, _| stays(*id));
        }
    }
    let restored = open(dir.path(), &ViewCounters::default(), 600).unwrap();
    restored.restore(&view.snapshot().unwrap()).unwrap();
    for view in [&view, &restored] {
        assert!(view.of_parent("a", 0).map(|child| (child.queue_id, child.name)).eq(model.clone()));
        assert!(model.iter().all(|(id, name)| view.find("a", name).unwrap().queue_id == *id));
        assert_eq!(view.totals(), (50, model.values().map(String::len).sum::<usize>()));
    }
}
