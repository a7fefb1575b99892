//! Reports the broker's current state as key-value pairs, which tools such as `mqadmin brokerStatus` print.

use std::collections::BTreeMap;

use raftmq_message::migration::{
    ARCHIVE_OBJECTS_KEY, DISK_FULL_KEY, LIGHT_QUEUES_KEY, OPEN_TRANSACTIONS_KEY,
};
use raftmq_remoting::body::KvTable;
use raftmq_store::NO_PARENT;

use crate::group::group_context::GroupContext;
use crate::group::runtime_keys::{GROUP_KEY, MEMBERS_KEY, ROLE_KEY, format_members};
use crate::reply::{HandlerResult, json};

/// The version that tools print. It is the version of RocketMQ whose protocol this broker speaks.
const VERSION_NAME: &str = "V5_4_0";

/// Handles request 28: returns the table of runtime values.
pub(crate) fn runtime_info(context: &GroupContext) -> HandlerResult {
    json(&KvTable { table: runtime_table(context) })
}

/// Returns the broker's status and statistics as the name-value pairs of a runtime info response.
fn runtime_table(context: &GroupContext) -> BTreeMap<String, String> {
    let status = context.replica.group().status();
    let behind = status.max_physical_offset.saturating_sub(status.dispatched_physical_offset);
    let flush_behind = status.max_physical_offset.saturating_sub(status.flushed_physical_offset);
    let dir = &context.replica.group().config().dir;
    let (disk_ratio, capacity) = disk_usage(context);
    let own = [
        ("brokerVersionDesc", VERSION_NAME.to_owned()),
        ("brokerVersion", raftmq_remoting::command::ROCKETMQ_VERSION_ORDINAL.to_string()),
        ("brokerActive", status.ready.to_string()),
        ("bootTimestamp", context.boot_timestamp_ms.to_string()),
        ("runtime", format_uptime(context.process.uptime_ms() / 1000)),
        ("commitLogMinOffset", status.min_physical_offset.to_string()),
        ("commitLogMaxOffset", status.max_physical_offset.to_string()),
        ("commitLogDirCapacity", capacity),
        ("commitLogDiskRatio", disk_ratio.clone()),
        // The log and the consume queues are on the same disk.
        ("consumeQueueDiskRatio", disk_ratio.clone()),
        ("dispatchBehindBytes", behind.to_string()),
        ("remainHowManyDataToFlush", format!("{flush_behind} B")),
        ("earliestMessageTimeStamp", context.broker.queues().earliest_store_time().unwrap_or(-1).to_string()),
        (ROLE_KEY, format!("{:?}", status.role)),
        ("raftTerm", status.term.to_string()),
        (MEMBERS_KEY, format_members(&status)),
        (OPEN_TRANSACTIONS_KEY, context.broker.transactions().pending_count().to_string()),
    ];
    let mut table: BTreeMap<_, _> = own.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    table.insert(format!("commitLogDiskRatio_{}", dir.display()), disk_ratio);
    table.extend(status.group_id.map(|group| (GROUP_KEY.to_owned(), group)));
    let disk_full = context.replica.group().check_disk_space().err();
    table.extend(disk_full.map(|reason| (DISK_FULL_KEY.to_owned(), reason.to_string())));
    let parents = context.replica.store().children().parents();
    let light_queues = parents.iter().find(|(parent, _)| **parent == *NO_PARENT).map_or(0, |parent| parent.1);
    table.insert(LIGHT_QUEUES_KEY.to_owned(), light_queues.to_string());
    let archive = context.replica.archive();
    if archive.is_expected() {
        table.insert(ARCHIVE_OBJECTS_KEY.to_owned(), archive.catalog().objects().all().count().to_string());
    }
    table.extend(traffic_table(context));
    // Tools expect statistics about RocketMQ's thread pool queues. This broker has no such queues, so all values are 0.
    for name in ["send", "pull", "query", "ack", "litePull"] {
        for figure in ["Size", "Capacity", "HeadWaitTimeMills"] {
            table.insert(format!("{name}ThreadPoolQueue{figure}"), "0".to_owned());
        }
    }
    const ZERO_VALUE_KEYS: [&str; 10] = [
        "EndTransactionQueueSize",
        "EndTransactionThreadPoolQueueCapacity",
        "dispatchMaxBuffer",
        "pageCacheLockTimeMills",
        "remainTransientStoreBufferNumbs",
        "startAcceptSendRequestTimeStamp",
        "timerEnqueueTps",
        "timerDequeueTps",
        "timerReadBehind",
        "timerOffsetBehind",
    ];
    table.extend(ZERO_VALUE_KEYS.map(|name| (name.to_owned(), "0".to_owned())));
    table.extend(context.broker.delay().runtime_info());
    table
}

/// Returns counters and rates of the broker's traffic.
fn traffic_table(context: &GroupContext) -> Vec<(String, String)> {
    let stats = context.stats();
    let put_times = context.stats.put_times();
    let recent_put_times = context.stats.recent_put_times();
    let totals = stats.totals;
    let tps = |rates: [f64; 3]| format!("{:.2} {:.2} {:.2}", rates[0], rates[1], rates[2]);
    let average = totals.put_bytes.checked_div(totals.put_messages).unwrap_or(0);
    let transferred = tps(stats.get_tps);
    let own = [
        ("putTps", tps(stats.put_tps)),
        // Versions 4 and 5 of RocketMQ spell this key differently.
        ("getTransferedTps", transferred.clone()),
        ("getTransferredTps", transferred),
        ("getTotalTps", tps(context.stats.rates(|totals| totals.get_found + totals.get_missed))),
        ("getFoundTps", tps(context.stats.rates(|totals| totals.get_found))),
        ("getMissTps", tps(context.stats.rates(|totals| totals.get_missed))),
        ("putMessageTimesTotal", totals.put_messages.to_string()),
        ("putMessageSizeTotal", totals.put_bytes.to_string()),
        ("putMessageFailedTimes", totals.put_failed.to_string()),
        ("putMessageAverageSize", average.to_string()),
        ("putMessageDistributeTime", put_times.format_latency_classes()),
        ("putMessageEntireTimeMax", put_times.longest_ms.to_string()),
        ("getMessageEntireTimeMax", context.stats.get_longest_ms().to_string()),
        ("putLatency99", recent_put_times.percentile_ms(0.99).to_string()),
        ("putLatency999", recent_put_times.percentile_ms(0.999).to_string()),
        ("connections", stats.connections.to_string()),
        ("heldPulls", stats.held_pulls.to_string()),
    ];
    let mut table: Vec<_> = own.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    // The totals count from the start of this process, because they are not persisted.
    let [today, yesterday] = context.stats.day_start_totals();
    for (when, totals) in [("TodayNow", totals), ("TodayMorning", today), ("YesterdayMorning", yesterday)] {
        table.push((format!("msgPutTotal{when}"), totals.put_messages.to_string()));
        table.push((format!("msgGetTotal{when}"), totals.get_messages.to_string()));
    }
    table
}

/// Returns the used fraction of the log's disk, and the disk's size in RocketMQ's format. The fraction is between 0 and 1, or -1
/// if unknown, and ignores space reserved for the operating system.
fn disk_usage(context: &GroupContext) -> (String, String) {
    const GIB: f64 = (1 << 30) as f64;
    let usage = context.process.world.disk.usage(&context.replica.group().config().dir);
    usage.map_or_else(
        |_| ("-1".to_owned(), String::new()),
        |usage| {
            let gib = |bytes: u64| bytes as f64 / GIB;
            let capacity = format!("Total : {:.1} GiB, Free : {:.1} GiB.", gib(usage.all), gib(usage.free));
            (format!("{:.4}", usage.used()), capacity)
        },
    )
}

/// Formats an uptime as RocketMQ does.
fn format_uptime(seconds: u64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    format!(
        "[ {} days, {} hours, {} minutes, {} seconds ]",
        hours / 24,
        hours % 24,
        minutes % 60,
        seconds % 60
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_is_split_into_days_hours_minutes_and_seconds() {
        assert_eq!(format_uptime(0), "[ 0 days, 0 hours, 0 minutes, 0 seconds ]");
        assert_eq!(
            format_uptime(2 * 86_400 + 3 * 3600 + 4 * 60 + 5),
            "[ 2 days, 3 hours, 4 minutes, 5 seconds ]"
        );
    }
}
