//! Recognizes the values that may let stored messages expire earlier. They must not meet messages that the operator has restored
//! since, or could not see in the preview.

use raftmq_broker::state::{RESERVE_TIME, RETENTION_MS, Record, SubjectKind};

use crate::member::Member;
use crate::records::definitions::{ATTRIBUTE_PREFIX, value_of};

pub(super) fn may_keep_less(member: &Member, record: &Record) -> bool {
    let value = value_of(record);
    let name = record.subject.name.as_str();
    let value = value.as_str().unwrap_or_default();
    match (record.subject.kind, record.field.strip_prefix(ATTRIBUTE_PREFIX)) {
        (SubjectKind::Setting, _) => {
            setting_keeps_less(name, &member.setting(name).unwrap_or_default(), value)
        }
        (SubjectKind::Topic, Some(attribute)) => attribute_keeps_less(member, name, attribute, value),
        _ => false,
    }
}

pub(super) fn sets_longer_retention(member: &Member, record: &Record) -> bool {
    matches!(record.field.strip_prefix(ATTRIBUTE_PREFIX), Some(RETENTION_MS | RESERVE_TIME))
        && value_of(record) != ""
        && !may_keep_less(member, record)
}

pub(super) fn attribute_keeps_less(member: &Member, topic: &str, attribute: &str, value: &str) -> bool {
    let in_ms = |hours: &str| hours.parse::<u64>().map(|hours| hours.saturating_mul(3_600_000));
    let new = match (attribute, value) {
        (RETENTION_MS, "-1") => return false,
        (RETENTION_MS | RESERVE_TIME, "") => in_ms(&member.setting("fileReservedTime").unwrap_or_default()),
        (RETENTION_MS, ms) => ms.parse(),
        (RESERVE_TIME, hours) => in_ms(hours),
        _ => return false,
    };
    new.ok() < member.retention_ms(topic)
}

fn setting_keeps_less(name: &str, old: &str, new: &str) -> bool {
    let is_lower = || new.parse::<f64>().ok().zip(old.parse::<f64>().ok()).is_none_or(|(new, old)| new < old);
    match name {
        "fileReservedTime" | "unconsumedReservedTime" | "diskSpaceCleanForciblyRatio" => is_lower(),
        "commitLogMaxBytes" => new != "0" && (old == "0" || is_lower()),
        "cleanFileForciblyEnable" | "deleteUnarchivedEnable" => new != "false",
        _ => false,
    }
}
