//! The figures of one scrape, and the writer that turns them into samples.

use std::fmt;
use std::sync::Arc;

use prometheus_client::encoding::{EncodeLabel, EncodeLabelSet, LabelSetEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use raftmq_broker::retain::archiving::ArchiveStatus;
use raftmq_front::BrokerMetrics;
use raftmq_raft::{GroupStatus, RaftCounters};
use raftmq_world::{HistogramCounts, ProcessUsage, World};

use crate::logging;
use crate::node::member::Member;

/// The figures of a node at the time of a scrape.
#[derive(Debug)]
pub(super) struct NodeFigures {
    pub(super) node_id: u64,
    pub(super) usage: ProcessUsage,
    pub(super) log_events: Vec<(&'static str, u64)>,
    /// The cluster and broker name of each group, with its member's figures if that runs.
    pub(super) members: Vec<([String; 2], Option<MemberFigures>)>,
}

/// The figures of a running member.
#[derive(Debug)]
pub(super) struct MemberFigures {
    pub(super) cluster: String,
    pub(super) broker_name: String,
    pub(super) is_ready: bool,
    pub(super) holds_lease: bool,
    pub(super) status: GroupStatus,
    pub(super) raft: RaftCounters,
    pub(super) broker: BrokerMetrics,
    pub(super) archive: Option<ArchiveStatus>,
}

impl NodeFigures {
    pub(super) fn collect(node_id: u64, members: &[Arc<Member>], world: &World) -> Self {
        let of_member = |member: &Arc<Member>| {
            let (cluster, broker_name) = (member.config().cluster.clone(), member.name().to_owned());
            let names = [cluster.clone(), broker_name.clone()];
            let figures = member.running().ok().map(|running| {
                let status = running.group.status();
                MemberFigures {
                    cluster,
                    broker_name,
                    is_ready: status.is_ready_to_store() && member.obstacle().is_none(),
                    holds_lease: running.group.role().ready,
                    status,
                    raft: running.group.counters(),
                    broker: running.server.metrics(),
                    archive: running.server.broker().archiver().status(),
                }
            });
            (names, figures)
        };
        Self {
            node_id,
            usage: ProcessUsage::measure(&*world.disk),
            log_events: logging::event_counts(),
            members: members.iter().map(of_member).collect(),
        }
    }
}

/// Writes the samples of one metric. Each method takes the values of the metric's labels, in the order of their definition.
pub(super) struct Samples<'a, 'e> {
    encoder: &'a mut MetricEncoder<'e>,
    kind: MetricType,
    names: &'static [&'static str],
    /// The labels that all samples have.
    common: &'a [(&'static str, &'a str)],
}

/// The labels of one sample.
struct Labels<'a> {
    common: &'a [(&'static str, &'a str)],
    names: &'static [&'static str],
    values: &'a [&'a str],
}

impl EncodeLabelSet for Labels<'_> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> fmt::Result {
        debug_assert_eq!(self.names.len(), self.values.len());
        let own = self.names.iter().copied().zip(self.values.iter().copied());
        self.common.iter().copied().chain(own).try_for_each(|label| label.encode(encoder.encode_label()))
    }
}

impl<'a, 'e> Samples<'a, 'e> {
    pub(super) fn new(
        encoder: &'a mut MetricEncoder<'e>,
        kind: MetricType,
        names: &'static [&'static str],
        common: &'a [(&'static str, &'a str)],
    ) -> Self {
        Self { encoder, kind, names, common }
    }

    fn write(
        &mut self,
        values: &[&str],
        write: impl FnOnce(&mut MetricEncoder<'_>) -> fmt::Result,
    ) -> fmt::Result {
        if self.common.is_empty() && values.is_empty() {
            return write(self.encoder);
        }
        write(&mut self.encoder.encode_family(&Labels { common: self.common, names: self.names, values })?)
    }

    pub(super) fn number(&mut self, labels: &[&str], value: u64) -> fmt::Result {
        match self.kind {
            MetricType::Counter => {
                self.write(labels, |out| out.encode_counter::<NoLabelSet, _, u64>(&value, None))
            }
            _ => self.write(labels, |out| out.encode_gauge(&value.min(i64::MAX.unsigned_abs()))),
        }
    }

    pub(super) fn fraction(&mut self, labels: &[&str], value: f64) -> fmt::Result {
        match self.kind {
            MetricType::Counter => {
                self.write(labels, |out| out.encode_counter::<NoLabelSet, _, u64>(&value, None))
            }
            _ => self.write(labels, |out| out.encode_gauge(&value)),
        }
    }

    pub(super) fn histogram(&mut self, labels: &[&str], counts: &HistogramCounts) -> fmt::Result {
        self.write(labels, |out| {
            out.encode_histogram::<NoLabelSet>(counts.sum, counts.count(), &counts.buckets, None)
        })
    }
}
