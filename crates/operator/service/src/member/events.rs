//! Puts the recorded events of a broker group into words.

use raftmq_api::language::Translated;
use raftmq_api::text::counted;
use raftmq_api::{ClusterEvent, Problem, ProblemKind, Severity, StepState, tr};
use raftmq_broker::state::{HISTORY_FEATURE_LEVEL, Incident};
use raftmq_cluster::layout::Layout;
use raftmq_raft::ElectionCause;

use super::local::LocalMember;

impl LocalMember {
    pub(super) fn events(&self) -> Result<Vec<ClusterEvent>, Problem> {
        if self.broker().replica().group().feature_level() < HISTORY_FEATURE_LEVEL {
            return Err(ProblemKind::Refused.with(tr!("answer-events-need-upgrade")));
        }
        let events = self.state().events.all().into_iter();
        Ok(events
            .map(|(time_ms, event)| ClusterEvent {
                time_ms,
                broker: self.name().to_owned(),
                ..describe(event)
            })
            .collect())
    }

    pub(super) fn record_layout_event(&self, before: Option<&Layout>, after: &Layout) {
        let latest =
            after.latest_change().filter(|change| Some(*change) != before.and_then(Layout::latest_change));
        let Some((_, title, state)) = latest else { return };
        let text = Translated::of(|| match state {
            StepState::Done => tr!("answer-event-layout-done", title),
            StepState::Cancelled => tr!("answer-event-layout-cancelled", title),
            StepState::Planned | StepState::Running => tr!("answer-event-layout-begun", title),
        });
        self.broker().replica().record_event(Incident::Layout(serde_json::json!(text).to_string()));
    }
}

fn event(name: &str, severity: Severity, text: String) -> ClusterEvent {
    ClusterEvent { name: name.to_owned(), severity, text, ..ClusterEvent::default() }
}

fn describe(incident: Incident) -> ClusterEvent {
    use Severity::{Info, Warning};
    match incident {
        Incident::Election { leader, former, cause, duration_ms } => {
            let (cause, severity, text) = match (cause, former) {
                (ElectionCause::Start, _) => {
                    (Some("start"), Info, tr!("answer-event-election-start", leader))
                }
                (ElectionCause::Transfer, Some(former)) => {
                    (Some("transfer"), Info, tr!("answer-event-election-transfer", leader, former))
                }
                (ElectionCause::Silence, Some(former)) => {
                    (Some("leader-silent"), Warning, tr!("answer-event-election-silence", leader, former))
                }
                _ => (None, Warning, tr!("answer-event-election-again", leader)),
            };
            ClusterEvent {
                node: Some(leader),
                cause: cause.map(str::to_owned),
                duration_ms,
                ..event("election", severity, text)
            }
        }
        Incident::Outage { duration_ms } => ClusterEvent {
            duration_ms: Some(duration_ms),
            ..event("no-leader", Warning, tr!("answer-event-outage"))
        },
        Incident::Restart { node } => ClusterEvent {
            node: Some(node),
            ..event("broker-restarted", Info, tr!("answer-event-restart", node))
        },
        Incident::Layout(text) => event(
            "layout-change",
            Info,
            serde_json::from_str(&text).unwrap_or(Translated::Same(text)).to_string(),
        ),
        Incident::Reset { group, topic } => {
            let text = tr!("answer-event-reset", group, topic);
            ClusterEvent { group: Some(group), ..event("offset-reset", Info, text) }
        }
        Incident::EarlyDeletion { full_node: node } => {
            let text = node.map_or_else(
                || tr!("answer-event-deletion-unarchived"),
                |node| tr!("answer-event-deletion", node),
            );
            ClusterEvent { node, ..event("early-deletion", Warning, text) }
        }
        Incident::UnconsumedExpired { group, topic, messages } => {
            let messages = counted(messages, "message");
            let group = Some(group).filter(|name| !name.is_empty());
            let text = match &group {
                Some(group) => tr!("answer-event-expired", messages, topic, group),
                None => tr!("answer-event-expired-unread", messages, topic),
            };
            ClusterEvent { group, ..event("unconsumed-expired", Warning, text) }
        }
    }
}
