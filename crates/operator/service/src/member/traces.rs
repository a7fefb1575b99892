//! Reads from message traces who has consumed a message, and when. Traces are messages that clients send if they have tracing on.

use raftmq_api::{Consumption, ConsumptionState, Problem};
use raftmq_message::topic::TRACE_TOPIC;

use super::local::LocalMember;
use super::messages::PAGE_WORK_MAX;

/// The newest this many trace messages with a message's id are read.
const TRACES_MAX: usize = 64;
/// Clients keep a trace message below 128,000 bytes.
const TRACE_BYTES_MAX: usize = 256 << 10;

/// The start or the end of a consumption, as `SubBefore` and `SubAfter` record them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Attempt<'a> {
    request_id: &'a str,
    /// Clients before 4.9 leave group and time out of `SubAfter`.
    group_and_time: Option<(&'a str, i64)>,
    succeeded: Option<bool>,
}

fn attempts<'a>(trace: &'a str, message_id: &'a str) -> impl Iterator<Item = Attempt<'a>> {
    trace.split('\u{2}').filter_map(move |record| match record.split('\u{1}').collect::<Vec<_>>()[..] {
        ["SubBefore", time, _, group, request_id, id, ..] if id == message_id => {
            Some(Attempt { request_id, group_and_time: Some((group, time.parse().ok()?)), succeeded: None })
        }
        ["SubAfter", request_id, id, _, success, ref rest @ ..] if id == message_id => {
            let group_and_time = if let [_, _, time, group, ..] = rest {
                time.parse().ok().map(|time| (*group, time))
            } else {
                None
            };
            Some(Attempt { request_id, group_and_time, succeeded: success.parse().ok() })
        }
        _ => None,
    })
}

impl LocalMember {
    /// Returns the traced consumptions of a message, oldest first.
    pub(super) fn traced_consumptions(&self, id: &str) -> Result<Vec<Consumption>, Problem> {
        let mut consumptions: Vec<(String, Consumption)> = Vec::new();
        let mut work = 0;
        for record in self.find(TRACE_TOPIC, id, (0, i64::MAX), TRACES_MAX)? {
            if work >= PAGE_WORK_MAX {
                break;
            }
            let trace = self.decode(&record, TRACE_BYTES_MAX, &mut work)?;
            let host = trace.born_host.rsplit_once(':').map(|(host, _)| host.to_owned());
            for Attempt { request_id, group_and_time, succeeded } in
                attempts(&String::from_utf8_lossy(&trace.body.bytes()), id).take(TRACES_MAX)
            {
                match (consumptions.iter_mut().find(|(known, _)| known == request_id), group_and_time) {
                    (Some((_, begun)), _) => begun.succeeded = succeeded.or(begun.succeeded),
                    (None, Some((group, time_ms))) => {
                        let group = group.to_owned();
                        let state = ConsumptionState::Consumed;
                        let consumer = host.clone();
                        consumptions.push((
                            request_id.to_owned(),
                            Consumption {
                                group,
                                state,
                                consumer,
                                consumed_ms: Some(time_ms),
                                succeeded,
                                ..Consumption::default()
                            },
                        ));
                    }
                    (None, None) => {}
                }
            }
        }
        Ok(consumptions.into_iter().map(|(_, consumption)| consumption).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_old_and_new_clients_are_read() {
        let trace = "Pub|1|r|p|T|M;SubBefore|5|r|g|q1|M|0|k;SubBefore|6|r|g|q2|other|0|k;SubAfter|q1|M|3|false|k|2;\
                     SubAfter|q3|M|3|true|k|0|9|h;SubBefore|x|r|g|q4|M;SubAfter|q5";
        let trace = trace.replace('|', "\u{1}").replace(';', "\u{2}");
        let read: Vec<_> =
            attempts(&trace, "M").map(|one| (one.request_id, one.group_and_time, one.succeeded)).collect();
        assert_eq!(
            read,
            [("q1", Some(("g", 5)), None), ("q1", None, Some(false)), ("q3", Some(("h", 9)), Some(true))]
        );
    }
}
