//! Scripts that send a message again after a pause.
//!
//! On the wire, a client's automatic retry looks the same as an application sending the message again on purpose. The scripts
//! vary everything that a broker could use to tell the two apart: the pause, the connection and the producer group.

/// The pauses between the two sends, in seconds. They lie on both sides of two limits: clients retry within 12 s, and RaftMQ
/// recognizes duplicates for 120 s.
const PAUSES_S: [u64; 8] = [1, 5, 15, 30, 60, 110, 130, 150];

/// A longer pause is interrupted by a heartbeat, because servers close a connection that is idle for 120 s.
const SILENCE_MAX_S: u64 = 100;

/// The choices for the second send's connection; the first send uses connection 1. Each has a label for the case id, the
/// connection number, and whether connection 1 is closed before the pause.
const SECOND_SEND_CONNECTIONS: [(&str, usize, bool); 3] =
    [("same-connection", 1, false), ("second-connection", 2, false), ("new-connection", 2, true)];

/// The choices for the second send's producer group. Each has a label for the case id and the script placeholder for the group.
const SECOND_SEND_GROUPS: [(&str, &str); 2] = [("same-group", "{producer}"), ("other-group", "{group}")];

/// Returns all scripts that send a message twice, each with the id of its test case.
pub fn resend_scripts() -> Vec<(String, String)> {
    let mut scripts = Vec::new();
    for pause_s in PAUSES_S {
        for (connection_name, connection, is_first_closed) in SECOND_SEND_CONNECTIONS {
            let pause = if is_first_closed {
                pause_after_close(pause_s)
            } else {
                pause_with_open_connection(pause_s)
            };
            for (group_name, group) in SECOND_SEND_GROUPS {
                let script = send_step(1, "{producer}") + &pause + &send_step(connection, group);
                scripts.push((format!("resend/{pause_s}s/{connection_name}/{group_name}"), script));
            }
        }
    }
    scripts
}

/// Returns a script line that sends the message over connection number `connection`, in the producer group `group`.
fn send_step(connection: usize, group: &str) -> String {
    format!("@{connection} 310 a={group} g={{now}} i=UNIQ_KEY{{U1}}{{uniq}}{{U2}}\n")
}

/// Returns the steps that close the first connection and then pause.
fn pause_after_close(pause_s: u64) -> String {
    format!("close 1\npause {pause_s}\n")
}

/// Returns the steps for a pause during which the first connection stays open, with a heartbeat if the pause is long.
fn pause_with_open_connection(pause_s: u64) -> String {
    if pause_s <= SILENCE_MAX_S {
        return format!("pause {pause_s}\n");
    }
    let (before, after) = (pause_s / 2, pause_s.div_ceil(2));
    format!("pause {before}\n@1 34 body.consumerDataSet:=[]\npause {after}\n")
}
