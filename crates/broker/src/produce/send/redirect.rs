//! Selects another topic for messages that do not go directly into a queue of their own topic: delayed
//! messages and half messages go to a system topic, dead letters to the dead letter topic of their group.
//!
//! The result depends only on the message and the clock. Delayed messages and half messages keep their own
//! topic and queue in the properties `REAL_TOPIC` and `REAL_QID`, for their later delivery.

use std::borrow::Cow;
use std::time::Duration;

use raftmq_message::properties::{self, names};
use raftmq_message::record::PROPERTIES_LEN_MAX;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC, dlq_topic};

use crate::error::Error;
use crate::limits::DELAYED_MESSAGE_GROWTH_BYTES_MAX;
use crate::produce::transactions;

/// Room for the properties that the broker adds to every sent message.
const LATER_PROPERTIES_BYTES: usize = 1024;

/// The topic and queue in which a message is stored instead of its own, with the properties that it gets there.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Redirect {
    pub(super) topic: Cow<'static, str>,
    pub(super) queue_id: i32,
    pub(super) properties: String,
}

impl Redirect {
    /// Returns by how many bytes the message's log entry may grow when it is later copied to its real queue. This is 0 except for
    /// delayed messages and half messages.
    pub(super) fn delivery_growth_bytes(&self) -> usize {
        match &*self.topic {
            SCHEDULE_TOPIC | TIMER_TOPIC => DELAYED_MESSAGE_GROWTH_BYTES_MAX,
            TRANS_HALF_TOPIC => transactions::HALF_MESSAGE_GROWTH_BYTES_MAX,
            _ => 0,
        }
    }
}

/// Delivery time that a message requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeliveryTiming {
    /// Requested delay level; 0 or less means none.
    pub(super) level: i32,
    /// True if the message requests a delay or delivery time instead of a level.
    pub(super) is_timed: bool,
}

impl DeliveryTiming {
    /// Updates the timing from one message property. Properties that are unrelated to delays are ignored.
    pub(super) fn add_property(&mut self, name: &str, value: &str) -> Result<(), Error> {
        match name {
            names::DELAY => {
                self.level = value.parse().map_err(|_| {
                    let echoed: String = value.chars().take(INVALID_VALUE_CHARS_MAX).collect();
                    Error::DelayLevel(echoed)
                })?;
            }
            names::TIMER_DELAY_SEC | names::TIMER_DELAY_MS | names::TIMER_DELIVER_MS => self.is_timed = true,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn is_delayed(self) -> bool {
        self.level > 0 || self.is_timed
    }
}

/// An error message quotes at most this many characters of an invalid property value.
const INVALID_VALUE_CHARS_MAX: usize = 64;

/// Returns the redirect for a message that requests a delay; `None` if it is already due. A delay level takes precedence over the
/// `TIMER_*` properties.
///
/// `list` contains the message's encoded properties, `topic` and `queue_id` are its real destination, `levels` is the number of
/// delay levels, and `now_ms` is the broker's time in ms since the epoch.
pub(super) fn redirect_for_delay(
    list: &str,
    timing: DeliveryTiming,
    topic: &str,
    queue_id: i32,
    levels: u32,
    delay_max: Duration,
    now_ms: i64,
) -> Result<Option<Redirect>, Error> {
    if timing.level > 0 {
        return Ok(Some(redirect_to_delay_level(list, timing.level, topic, queue_id, levels)));
    }
    let due_ms = if timing.is_timed { due_ms(list, now_ms, delay_max)? } else { None };
    Ok(due_ms.map(|due_ms| redirect_to_timer_topic(list, due_ms, topic, queue_id, now_ms)))
}

/// Redirects to the queue of a delay level. Levels start at 1; those above the last one count as the last.
pub(super) fn redirect_to_delay_level(
    list: &str,
    level: i32,
    topic: &str,
    queue_id: i32,
    levels: u32,
) -> Redirect {
    const REPLACED_PROPERTIES: [&str; 6] = [
        names::DELAY,
        names::REAL_TOPIC,
        names::REAL_QID,
        names::TIMER_DELAY_SEC,
        names::TIMER_DELAY_MS,
        names::TIMER_DELIVER_MS,
    ];
    let level = level.clamp(1, i32::try_from(levels).unwrap_or(i32::MAX).max(1));
    let mut properties = properties::remove_all(list, &REPLACED_PROPERTIES);
    properties::append(&mut properties, names::DELAY, &level.to_string());
    properties::append(&mut properties, names::REAL_TOPIC, topic);
    properties::append(&mut properties, names::REAL_QID, &queue_id.to_string());
    Redirect { topic: SCHEDULE_TOPIC.into(), queue_id: level - 1, properties }
}

pub(super) fn redirect_to_timer_topic(
    list: &str,
    due_ms: i64,
    topic: &str,
    queue_id: i32,
    now_ms: i64,
) -> Redirect {
    const REPLACED_PROPERTIES: [&str; 3] = [names::TIMER_ENQUEUE_MS, names::REAL_TOPIC, names::REAL_QID];
    let mut properties = properties::remove_all(list, &REPLACED_PROPERTIES);
    properties::append(&mut properties, names::TIMER_OUT_MS, &due_ms.to_string());
    properties::append(&mut properties, names::TIMER_ENQUEUE_MS, &now_ms.to_string());
    properties::append(&mut properties, names::REAL_TOPIC, topic);
    properties::append(&mut properties, names::REAL_QID, &queue_id.to_string());
    Redirect { topic: TIMER_TOPIC.into(), queue_id: 0, properties }
}

/// Removes the property for which a delivered timer message has waited, if the client that sends it again
/// has added another kind of timer. The old one could otherwise take precedence over the new one.
pub(super) fn remove_replaced_timer(list: &str) -> Cow<'_, str> {
    let number = |name| properties::get(list, name)?.parse::<i64>().ok();
    let Some((due_ms, sent_ms)) = number(names::TIMER_OUT_MS).zip(number(names::TIMER_ENQUEUE_MS)) else {
        return list.into();
    };
    let waited_ms = due_ms.saturating_sub(sent_ms);
    let old_values = [
        (names::TIMER_DELAY_SEC, (waited_ms % 1000 == 0).then_some(waited_ms / 1000)),
        (names::TIMER_DELAY_MS, Some(waited_ms)),
        (names::TIMER_DELIVER_MS, Some(due_ms)),
    ];
    let timers: Vec<_> = old_values.into_iter().filter(|(name, _)| number(name).is_some()).collect();
    match timers.iter().find(|(name, old_value)| number(name) == *old_value) {
        Some((name, _)) if timers.len() > 1 => properties::remove(list, name).into(),
        _ => list.into(),
    }
}

/// Returns the requested delivery time in ms since the epoch; `None` if it has passed.
fn due_ms(list: &str, now_ms: i64, delay_max: Duration) -> Result<Option<i64>, Error> {
    let invalid = || Error::InvalidDeliveryTime(delay_max.as_millis() as u64);
    if properties::get(list, names::TIMER_DEL_UNIQKEY).is_some() {
        return Err(Error::Unsupported("deleting a delayed message (TIMER_DEL_UNIQKEY) is not supported"));
    }
    let number = |name| properties::get(list, name).map(|value| value.parse::<i64>().map_err(|_| invalid()));
    let due_ms = if let Some(seconds) = number(names::TIMER_DELAY_SEC) {
        now_ms.saturating_add(seconds?.saturating_mul(1000))
    } else if let Some(delay_ms) = number(names::TIMER_DELAY_MS) {
        now_ms.saturating_add(delay_ms?)
    } else {
        number(names::TIMER_DELIVER_MS).ok_or_else(invalid)??
    };
    if due_ms.saturating_sub(now_ms) > delay_max.as_millis() as i64 {
        return Err(invalid());
    }
    Ok((due_ms > now_ms).then_some(due_ms))
}

/// Redirects to the half message topic. Delay properties are removed, because transactional messages cannot be delayed.
/// So is `RETRY_TOPIC`, with which the producers of another topic would be asked about the transaction.
pub(super) fn redirect_to_half_topic(list: &str, topic: &str, queue_id: i32) -> Redirect {
    const REPLACED_PROPERTIES: [&str; 7] = [
        names::RETRY_TOPIC,
        names::REAL_TOPIC,
        names::REAL_QID,
        names::DELAY,
        names::TIMER_DELAY_SEC,
        names::TIMER_DELAY_MS,
        names::TIMER_DELIVER_MS,
    ];
    let mut properties = properties::remove_all(list, &REPLACED_PROPERTIES);
    properties::append(&mut properties, names::REAL_TOPIC, topic);
    properties::append(&mut properties, names::REAL_QID, &queue_id.to_string());
    Redirect { topic: TRANS_HALF_TOPIC.into(), queue_id: 0, properties }
}

/// Redirects to a group's dead letter topic, for a message that was sent to the group's retry topic. If there is room, it names that
/// topic like other dead letters, and the one in which its consumer has read it.
pub(super) fn redirect_to_dead_letters(list: &str, group: &str) -> Redirect {
    let topic = dlq_topic(group);
    let plain = properties::set(list, names::DELAY, "-1");
    let mut full = properties::set(&plain, names::DEAD_IN, &topic);
    if let Some(source) = properties::get(list, names::DEAD_IN) {
        full = properties::set(&full, names::READ_FROM, source);
    }
    let properties = if full.len() + LATER_PROPERTIES_BYTES <= PROPERTIES_LEN_MAX { full } else { plain };
    Redirect { topic: topic.into(), queue_id: 0, properties }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_123;
    const THREE_DAYS_MS: i64 = 3 * 24 * 3600 * 1000;

    /// Returns where a message with the property list `list` is stored until it is due, or `None` if it is not delayed.
    fn redirect_of(list: &str) -> Result<Option<Redirect>, Error> {
        let mut timing = DeliveryTiming::default();
        for (name, value) in properties::iter(list) {
            timing.add_property(name, value)?;
        }
        redirect_for_delay(list, timing, "T", 7, 18, Duration::from_millis(THREE_DAYS_MS as u64), NOW_MS)
    }

    fn property_list(pairs: &[(&str, &str)]) -> String {
        properties::from_pairs(pairs.iter().copied())
    }

    #[test]
    fn delay_level_selects_its_queue_and_is_capped_at_the_last() {
        for (level, queue_id, stored) in
            [("1", 0, "1"), ("18", 17, "18"), ("19", 17, "18"), ("2147483647", 17, "18")]
        {
            let requested = property_list(&[
                ("KEYS", "k"),
                ("DELAY", level),
                ("REAL_TOPIC", "forged"),
                ("TIMER_DELAY_MS", "9"),
            ]);
            let redirect = redirect_of(&requested).unwrap().unwrap();
            let properties =
                property_list(&[("KEYS", "k"), ("DELAY", stored), ("REAL_TOPIC", "T"), ("REAL_QID", "7")]);
            assert_eq!(redirect, Redirect { topic: SCHEDULE_TOPIC.into(), queue_id, properties });
        }
        for level in ["0", "-1"] {
            assert_eq!(redirect_of(&property_list(&[("DELAY", level)])), Ok(None));
        }
        for level in ["x", "2147483648", "1 "] {
            assert!(matches!(redirect_of(&property_list(&[("DELAY", level)])), Err(Error::DelayLevel(_))));
        }
    }

    #[test]
    fn timed_message_keeps_its_due_time_and_original_queue() {
        let deliver = (NOW_MS + 1).to_string();
        for (requested, due_ms) in [
            (("TIMER_DELAY_SEC", "2"), NOW_MS + 2000),
            (("TIMER_DELAY_MS", "1"), NOW_MS + 1),
            (("TIMER_DELIVER_MS", deliver.as_str()), NOW_MS + 1),
            (("TIMER_DELAY_SEC", "259200"), NOW_MS + THREE_DAYS_MS),
        ] {
            let redirect = redirect_of(&property_list(&[requested, ("REAL_QID", "forged"), ("TAGS", "a")]))
                .unwrap()
                .unwrap();
            let properties = property_list(&[
                requested,
                ("TAGS", "a"),
                ("TIMER_OUT_MS", &due_ms.to_string()),
                ("TIMER_ENQUEUE_MS", &NOW_MS.to_string()),
                ("REAL_TOPIC", "T"),
                ("REAL_QID", "7"),
            ]);
            assert_eq!(redirect, Redirect { topic: TIMER_TOPIC.into(), queue_id: 0, properties });
        }
    }

    #[test]
    fn delay_in_seconds_takes_precedence_over_ms_and_time() {
        let all = [("TIMER_DELIVER_MS", "1"), ("TIMER_DELAY_MS", "5"), ("TIMER_DELAY_SEC", "9")];
        for (requested, due_ms) in
            [(&all[..], Some(NOW_MS + 9000)), (&all[..2], Some(NOW_MS + 5)), (&all[..1], None)]
        {
            assert_eq!(due_ms_of(requested), due_ms);
        }
    }

    fn due_ms_of(pairs: &[(&str, &str)]) -> Option<i64> {
        due_ms(&property_list(pairs), NOW_MS, crate::limits::TIMER_DELAY_MAX).unwrap()
    }

    #[test]
    fn due_message_is_not_delayed_and_invalid_time_is_refused() {
        let now = NOW_MS.to_string();
        for requested in [
            ("TIMER_DELAY_SEC", "0"),
            ("TIMER_DELAY_SEC", "-9223372036854775808"),
            ("TIMER_DELAY_MS", "-1"),
            ("TIMER_DELIVER_MS", now.as_str()),
            ("TIMER_DELIVER_MS", "-9223372036854775808"),
        ] {
            assert_eq!(redirect_of(&property_list(&[requested])), Ok(None), "{requested:?}");
        }
        let late = (NOW_MS + THREE_DAYS_MS + 1).to_string();
        for requested in [
            ("TIMER_DELAY_SEC", "259201"),
            ("TIMER_DELAY_SEC", "9223372036854775807"),
            ("TIMER_DELAY_MS", "9223372036854775807"),
            ("TIMER_DELIVER_MS", late.as_str()),
            ("TIMER_DELIVER_MS", "soon"),
            ("TIMER_DELAY_MS", "99999999999999999999"),
        ] {
            assert_eq!(
                redirect_of(&property_list(&[requested])),
                Err(Error::InvalidDeliveryTime(THREE_DAYS_MS as u64)),
                "{requested:?}"
            );
        }
        let deleting = redirect_of(&property_list(&[("TIMER_DELAY_SEC", "9"), ("TIMER_DEL_UNIQKEY", "A")]));
        assert!(matches!(deleting, Err(Error::Unsupported(_))));
    }
}
