//! The names of findings, which programs match instead of their texts. `docs/reference/findings.md` explains each one.

use serde::Serialize;

/// The kind of a finding. It has the name of the matching log event, or else that of the matching alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum FindingName {
    MemberStopped,
    Unsecured,
    Certificate,
    NodeDown,
    MemberUnreachable,
    MemberNotReady,
    MemberBehind,
    MemberSilent,
    ClockSkew,
    TaskStalled,
    CorruptData,
    DiskFilling,
    DiskFull,
    TableLimit,
    NoLeader,
    NotBootstrapped,
    BrokerSilent,
    BrokerVanished,
    NameServerUnreachable,
    SendsRefused,
    UpgradeUnfinished,
    MembershipStalled,
    ChangeWaiting,
    ReplicasMissing,
    ChangesMissed,
    RestoreUnconfirmed,
    SettingDiffers,
    BrokerOverride,
    UsersDiffer,
    ExpiryPaused,
    ExpiryHeld,
    UnconsumedExpired,
    ArchiveMissing,
    ArchiveFailing,
    ArchiveBehind,
    ArchiveUnconfirmed,
    ArchiveDamaged,
    ArchiveInherited,
    UnarchivedDeletion,
    TransactionWaiting,
    TransactionDiscarded,
    GroupDisabled,
    GroupPaused,
    NoConsumers,
    ConsumersDrained,
    ConsumersIdle,
    SharedClientId,
    TopicUnreadable,
    TopicUnsubscribed,
    ConsumerLag,
    QueuesChanged,
    DeadLetters,
    SubscriptionConflict,
    DeferredMessages,
    DeferringSuspended,
    TooManyFilters,
    FifoUnordered,
    OrderBlockedByLanes,
    LaneEnded,
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::FindingName;
    use crate::text::name_of;

    #[test]
    fn every_name_is_documented() {
        let page = include_str!("../../../../docs/reference/findings.md");
        let documented: Vec<_> =
            page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
        let names: Vec<_> = FindingName::value_variants().iter().map(name_of).collect();
        assert_eq!(names, documented);
    }
}
