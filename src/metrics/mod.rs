//! The metrics of a node in the OpenMetrics format. They are read from the counters that the node keeps anyway, when it is scraped.
//!
//! | module | content |
//! |---|---|
//! | `families` | the definition of every metric |
//! | `samples` | the figures of a scrape, and the writer for their samples |

mod families;
mod samples;

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::Registry;
use raftmq_world::World;

use crate::node::member::Member;
use families::{FAMILIES, Source};
use samples::{MemberFigures, NodeFigures, Samples};

pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Returns the metrics of a node with these members. This may block, and takes time in proportion to the number of active topics.
pub(crate) fn scrape(node_id: u64, members: &[Arc<Member>], world: &World) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(NodeFigures::collect(node_id, members, world)));
    let mut output = String::new();
    text::encode(&mut output, &registry)?;
    Ok(output)
}

impl Collector for NodeFigures {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in FAMILIES {
            let mut encoder = encoder.encode_descriptor(family.name, family.help, None, family.kind)?;
            match family.source {
                Source::Node(write) => {
                    write(self, &mut Samples::new(&mut encoder, family.kind, family.labels, &[]))?
                }
                Source::Member(write) => {
                    for figures in self.members.iter().filter_map(|member| member.1.as_ref()) {
                        let common = common_labels(family.name, figures);
                        write(figures, &mut Samples::new(&mut encoder, family.kind, family.labels, &common))?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the labels that tell a metric's group. RocketMQ's metrics have the labels that its dashboards expect.
fn common_labels<'a>(name: &str, member: &'a MemberFigures) -> Vec<(&'static str, &'a str)> {
    if name.starts_with("rocketmq_") {
        vec![("cluster", &member.cluster), ("node_type", "broker"), ("node_id", &member.broker_name)]
    } else {
        vec![("cluster", &member.cluster), ("broker_name", &member.broker_name)]
    }
}
