//! The parts of error texts by which released programs decide. They must never change.
//!
//! Today's code reads one only where the other side may be an earlier release or RocketMQ, which send no code for that cause.

/// A refusal has this in its remark if the request may have been executed.
pub const OUTCOME_UNKNOWN: &str = "outcome is unknown";
/// The field of a remoting answer that says the same, with its value.
pub const OUTCOME_FIELD: (&str, &str) = ("outcome", "unknown");

pub const NOT_LEADER: &str = "not the leader";
/// The remark of a refusal with code 14 begins with one of these if the broker has written nothing.
pub const NOT_EXECUTED: [&str; 7] = [
    "[BUSY]",
    NOT_LEADER,
    "there is no leader",
    "this broker is stopping",
    "this broker has just become the leader",
    "this broker hands leadership over",
    "service not available now. It may be caused by one of the following reasons: the broker's disk is full",
];

/// A broker refuses an unknown queue with these words, and with the code that it also uses for unknown outcomes.
pub const NO_SUCH_QUEUE: &str = "request queueId[";
/// The longest delay in ms follows these words.
pub const DELAY_TOO_LONG: &str = "should not be bigger than the max delay ";

/// A node has these words in the failure of each broker that has not understood an operation.
pub const EARLIER_RELEASE: &str = "an earlier release";
/// These words separate the failures of an action from the brokers that have made it.
pub const PARTLY_MADE: &str = "; the change is made on ";
/// A node begins its error like this if it lacks an operation.
pub const NO_OPERATION: &str = "there is no operation";
/// The same if it lacks a parameter.
pub const NO_PARAMETER: &str = "there is no parameter";

/// Reads a refusal, given its remark and the value of its [`OUTCOME_FIELD`].
pub fn is_outcome_unknown(field: Option<&str>, remark: &str) -> bool {
    field.map_or_else(|| remark.contains(OUTCOME_UNKNOWN), |value| value == OUTCOME_FIELD.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_those_of_the_releases() {
        let texts =
            [OUTCOME_UNKNOWN, NO_SUCH_QUEUE, EARLIER_RELEASE, PARTLY_MADE, NO_OPERATION, NO_PARAMETER];
        assert_eq!(
            [texts.join("|"), NOT_EXECUTED.join("|")],
            [
                "outcome is unknown|request queueId[|an earlier release|; the change is made on |there is no operation|\
                 there is no parameter",
                "[BUSY]|not the leader|there is no leader|this broker is stopping|this broker has just become the leader|\
                 this broker hands leadership over|service not available now. It may be caused by one of the following \
                 reasons: the broker's disk is full"
            ]
        );
    }
}
