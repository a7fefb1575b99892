//! The store host of a delivered message, to which Go and old C++ consumers hand the message back.

use std::cell::LazyCell;
use std::net::SocketAddr;

use raftmq_message::RecordIter;
use raftmq_message::record::store_timestamp_at;
use raftmq_store::LogSlice;

use crate::group::group_context::GroupContext;

/// Names this member in the records whose store host has left the broker group.
pub(super) fn replace_former_hosts(context: &GroupContext, runs: &mut [LogSlice]) {
    let group = context.replica.group();
    let host_of = |node: u64| {
        let announced = context.store_hosts.lock().get(&node).copied();
        announced.or_else(|| group.member_info(node)?.client.parse().ok())
    };
    let members = LazyCell::new(|| Vec::from_iter(group.other_nodes().into_iter().filter_map(host_of)));
    name_store_host(runs, context.config.store_host, |host| members.contains(&host));
}

/// Replaces each run of records that names an unusable store host by a copy that names `host`. These clients know only IPv4.
pub(super) fn name_store_host(
    runs: &mut [LogSlice],
    host: SocketAddr,
    mut is_usable: impl FnMut(SocketAddr) -> bool,
) {
    let SocketAddr::V4(own) = host else { return };
    let bytes = [own.ip().octets(), u32::from(own.port()).to_be_bytes()];
    let bytes = bytes.as_flattened();
    for run in runs {
        let mut copy = None;
        let mut start = 0;
        for record in RecordIter::new(run).flatten() {
            if record.store_host().is_ipv4() && record.store_host() != host && !is_usable(record.store_host())
            {
                let at = start + store_timestamp_at(record.sys_flag()) + size_of::<i64>();
                copy.get_or_insert_with(|| run.to_vec())[at..][..bytes.len()].copy_from_slice(bytes);
            }
            start += record.total_size();
        }
        if let Some(copy) = copy {
            *run = LogSlice::of_copy(run.physical_offset(), copy.into());
        }
    }
}
