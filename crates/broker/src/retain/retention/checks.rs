//! The second look directly before each expiry, which cannot be undone.
//!
//! These checks know nothing of claims, and are simple enough to be obviously right. Each one repeats the most
//! important rule of its step with the tables as they are now. So it stops a mistake of the decision, and
//! also a decision that an operator has outdated meanwhile, as by giving a topic a longer time.

use raftmq_store::StoreError;

use crate::queue::reader::{local_units, store_time};
use crate::replica::Replica;
use crate::retain::claims::{LogRange, Rules};

fn passes(is_safe: bool, what: std::fmt::Arguments<'_>) -> bool {
    if !is_safe {
        tracing::info!(
            "{what} are not deleted now, because the last check before the deletion has found that they \
             are still needed"
        );
    }
    is_safe
}

/// Returns true if the segments below `end` may leave the disks as far as the archive is concerned.
pub(super) fn may_expire_segments(replica: &Replica, rules: &Rules, end: u64) -> bool {
    let is_archived = !replica.archive().is_expected() || end <= replica.confirmed_archive_end();
    let is_safe = !rules.settings.is_paused && (is_archived || rules.settings.deletes_unarchived);
    passes(is_safe, format_args!("the segments below the physical offset {end}"))
}

/// Returns the topics among `planned` that may expire below their physical offsets. May block on the disk.
pub(super) fn confirmed_in_log(
    replica: &Replica,
    rules: &Rules,
    planned: Vec<(String, u64)>,
) -> Result<Vec<(String, u64)>, StoreError> {
    let mut confirmed = Vec::new();
    for (topic, below) in planned {
        if may_expire_in_log(replica, rules, &topic, below)? {
            confirmed.push((topic, below));
        }
    }
    Ok(confirmed)
}

/// Returns true if every message of a topic below a physical offset is older than the topic's own time.
fn may_expire_in_log(replica: &Replica, rules: &Rules, topic: &str, below: u64) -> Result<bool, StoreError> {
    let store = replica.store();
    let mut newest_ms = i64::MIN;
    for queue in store.queues_of(topic).values() {
        let Some(last) = (queue.min_offset()..queue.offset_from(below)?).next_back() else { continue };
        let Some(unit) = local_units(queue, last, 1)?.and_then(|mut units| units.pop()) else { continue };
        newest_ms = store_time(store, unit)?.map_or(newest_ms, |stored_ms| stored_ms.max(newest_ms));
    }
    let own_time = replica.state().topics.get(topic).and_then(|topic| topic.retention());
    let is_safe =
        !rules.settings.is_paused && own_time.is_some_and(|time| !rules.is_younger(newest_ms, time));
    Ok(passes(is_safe, format_args!("the old messages of the topic {topic}")))
}

/// Returns true if the last archived segment that a topic is to lose is beyond a limit of that topic.
pub(super) fn may_expire_in_archive(replica: &Replica, rules: &Rules, topic: &str, last: LogRange) -> bool {
    let settings = &rules.settings;
    let is_beyond_limit = match replica.state().topics.get(topic).and_then(|topic| topic.retention()) {
        Some(time) => !rules.is_younger(last.last_ms, time),
        None => {
            !rules.is_younger(last.last_ms, settings.time)
                || settings.bytes.is_some_and(|bytes| last.bytes_to_end > bytes)
        }
    };
    passes(!settings.is_paused && is_beyond_limit, format_args!("the archived messages of the topic {topic}"))
}
