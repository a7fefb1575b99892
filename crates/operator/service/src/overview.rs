//! Asks every member for its report, and builds the state of the cluster from those that answer.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use raftmq_api::language::Language;
use raftmq_api::*;
use raftmq_cluster::brokers::RemoteMember;
use raftmq_cluster::call::{Call, MemberReport};
use raftmq_cluster::fan_out::FanOut;
use raftmq_cluster::polling::{Polled, Poller};
use raftmq_cluster::{layout_findings, reachable_address};
use raftmq_message::topic::TRANS_CHECK_MAX_TIME_TOPIC;
use tokio::time::timeout;

use crate::merge::{Merge, combined};
use crate::node::NodeParts;
use crate::routes::{missing_routes, routed_brokers};
use crate::{archive, consumption, findings};

/// The time for which an answer waits for the other members.
const PATIENCE: Duration = Duration::from_millis(100);
/// The same if nothing else would be known about a broker group.
const ONLY_ANSWER_PATIENCE: Duration = Duration::from_millis(1500);
/// The time for which the overview waits for the details of a consumer group that lags.
const DIAGNOSIS_PATIENCE: Duration = Duration::from_millis(400);
/// The last report of a member that is late is used up to this age.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

pub(crate) struct Reports(Poller<MemberReport>);

/// The reports of one broker's members.
struct BrokerReports {
    name: String,
    reports: Vec<Arc<MemberReport>>,
    /// The client addresses of members that have neither answered nor failed yet.
    late: Vec<String>,
}

impl Reports {
    pub(crate) fn new() -> Self {
        Self(Poller::new(REPORT_AGE_MAX))
    }

    async fn of_broker(&self, fan_out: &FanOut<'_>, name: &str) -> BrokerReports {
        let own = fan_out.brokers.running(name).map(|member| Arc::new(member.report()));
        let mut all = BrokerReports { name: name.to_owned(), reports: Vec::from_iter(own), late: Vec::new() };
        let others = Vec::from_iter(fan_out.brokers.other_members(&fan_out.directory, name));
        let direct = || others.iter().map(|member| (member, None)).collect();
        self.collect(fan_out, &mut all, direct(), PATIENCE).await;
        if all.reports.is_empty() && !std::mem::take(&mut all.late).is_empty() {
            self.collect(fan_out, &mut all, direct(), ONLY_ANSWER_PATIENCE).await;
        }
        if let [shared @ RemoteMember { in_own_group: None, .. }] = &others[..] {
            let hidden = all.broker().members.into_iter().filter(|member| member.version.is_none());
            self.collect(
                fan_out,
                &mut all,
                hidden.map(|member| (shared, Some(member.node))).collect(),
                PATIENCE,
            )
            .await;
        }
        all
    }

    /// Asks each member for its own report, or for that of another node.
    async fn collect(
        &self,
        fan_out: &FanOut<'_>,
        all: &mut BrokerReports,
        asked: Vec<(&RemoteMember, Option<u64>)>,
        patience: Duration,
    ) {
        let mut polls = Vec::new();
        for (member, node) in asked {
            let answer = fan_out.brokers.query_member(member, &node.map_or(Call::Report, Call::ReportOf));
            let request = async move { serde_json::from_value(answer.await.ok()?.result.ok()?).ok() };
            let peer = format!("{member:?} {node:?} {:?}", Language::current());
            polls.push(async move { (self.0.poll(&peer, patience, request).await, member.address.clone()) });
        }
        for (polled, address) in join_all(polls).await {
            match polled {
                // Members may share an address, and another broker may have taken one over.
                Polled::Answered(report)
                    if report.view.name == all.name
                        && all.reports.iter().all(|known| known.node != report.node) =>
                {
                    all.reports.push(report);
                }
                Polled::Late => all.late.push(address),
                _ => {}
            }
        }
    }

    async fn of_brokers(&self, fan_out: &FanOut<'_>, names: Vec<&str>) -> Vec<BrokerReports> {
        join_all(names.into_iter().map(|name| self.of_broker(fan_out, name))).await
    }

    pub(crate) async fn brokers(
        &self,
        fan_out: &FanOut<'_>,
        only: Option<&str>,
    ) -> Result<Vec<Broker>, Problem> {
        Ok(self
            .of_brokers(fan_out, fan_out.directory.select(only)?)
            .await
            .iter()
            .map(BrokerReports::broker)
            .collect())
    }

    /// The findings about the archives become warnings, as a table has no room for their causes.
    pub(crate) async fn archives(
        &self,
        fan_out: &FanOut<'_>,
        only: Option<&str>,
    ) -> Result<Vec<Archive>, Problem> {
        let mut archives = Vec::new();
        for all in self.of_brokers(fan_out, fan_out.directory.select(only)?).await {
            let broker = all.broker();
            let name = &all.name;
            if all.reports.is_empty() || broker.members.iter().any(|member| member.version.is_none()) {
                fan_out.warn(format!(
                    "{name}: Members that do not report their state are missing from this answer."
                ));
            }
            for Finding { text, remedy, .. } in archive::findings(&broker, &all.reports) {
                fan_out.warn(format!("{name}: {text} {remedy}"));
            }
            archives.extend(broker.archives());
        }
        Ok(archives)
    }

    pub(crate) async fn overview(&self, fan_out: &FanOut<'_>, node: &NodeParts) -> Overview {
        let names = fan_out.directory.select(None).unwrap_or_default();
        let now_ms = node.world.clock.now_ms();
        let applications = join(of_consumer_groups(fan_out, now_ms), of_transactions(fan_out, now_ms));
        let name_servers = node.name_servers();
        let routes = join_all(
            name_servers.iter().map(|address| routed_brokers(&*node.world.network, address, PATIENCE)),
        );
        let (reports, (of_groups, of_transactions), routes) =
            join3(self.of_brokers(fan_out, names), applications, routes).await;
        let brokers: Vec<_> = reports.iter().map(BrokerReports::broker).collect();
        let mut findings = findings::of_node(node);
        findings.extend(findings::of_brokers(brokers.iter().zip(reports.iter().map(|all| &all.reports[..]))));
        for (broker, all) in brokers.iter().zip(&reports) {
            findings.extend(findings::of_unreported_members(broker, &all.late));
        }
        findings.extend(Box::pin(layout_findings(node, &brokers)).await);
        let has_leaders = brokers.iter().all(|broker| broker.leader.is_some());
        findings.extend(
            of_groups
                .into_iter()
                .filter(|one| has_leaders || findings::holds_without_leader(one))
                .chain(of_transactions),
        );
        for (address, routed) in name_servers.iter().zip(routes) {
            findings.extend(routed.iter().flat_map(|routed| missing_routes(address, routed, &brokers)));
        }
        findings.sort_by_key(|finding| finding.severity);
        let history = reports.iter().flat_map(BrokerReports::history);
        Overview {
            cluster: node.cluster.clone(),
            node: node.node_id,
            findings,
            throughput: total(brokers.iter().map(|broker| &broker.throughput), now_ms),
            history: combined(
                history,
                |sample| sample.time_ms,
                |all, one| *all = total([&*all, &one], one.time_ms),
            ),
            brokers,
        }
    }

    pub(crate) async fn audit_log(
        &self,
        fan_out: &FanOut<'_>,
        list: &ListAudit,
    ) -> Result<Page<AuditEntry>, Problem> {
        let size = page_size(list.limit)?;
        let call = Call::of(list.clone());
        let node = &fan_out.brokers.node;
        if node.access.is_none() {
            return Err(ProblemKind::Refused
                .with("there is no audit log, because access control is off: see docs/operate/security.md"));
        }
        let own = fan_out.brokers.all_running().into_iter().next();
        let own = join_all(own.map(|member| member.execute(call.clone())));
        let ask = async |member: RemoteMember| {
            let answer = timeout(PATIENCE, fan_out.brokers.query_member(&member, &call))
                .await
                .ok()
                .and_then(Result::ok);
            if answer.is_none() {
                let address = member.address;
                fan_out.warn(tr!("answer-audit-incomplete", address));
            }
            answer
        };
        let addresses: BTreeSet<_> = fan_out
            .directory
            .addresses
            .keys()
            .flat_map(|name| fan_out.brokers.other_members(&fan_out.directory, name))
            .collect();
        let (own, others) = join(own, join_all(addresses.into_iter().map(ask))).await;
        let answers = own.into_iter().chain(others.into_iter().flatten());
        let logs =
            answers.filter_map(|answer| serde_json::from_value::<Vec<AuditEntry>>(answer.result.ok()?).ok());
        // A node answers once for each of its brokers.
        let key = |entry: &AuditEntry| {
            (Reverse(entry.time_ms), entry.node, entry.address.clone(), entry.request.clone())
        };
        Ok(Page::whole(combined(logs.flatten(), key, |_, _| {}).into_iter().take(size).collect()))
    }
}

/// Returns the findings about the consumer groups that need attention most, each with its cause.
async fn of_consumer_groups(fan_out: &FanOut<'_>, now_ms: i64) -> Vec<Finding> {
    let parts =
        timeout(ONLY_ANSWER_PATIENCE, fan_out.execute::<Vec<GroupSummary>>(None, Call::TroubledGroups)).await;
    if parts.is_err() {
        fan_out.warn(tr!("answer-overview-incomplete"));
    }
    let groups = parts.into_iter().flatten().flatten().flat_map(|(_, groups)| groups);
    let groups = findings::most_urgent(combined(groups, |group| group.name.clone(), Merge::absorb));
    if groups.len() == findings::OVERVIEW_GROUPS_MAX {
        fan_out.warn(tr!("answer-overview-truncated"));
    }
    let mut diagnoses = Vec::new();
    for group in &groups {
        diagnoses.push(Box::pin(of_consumer_group(fan_out, group, now_ms)));
    }
    join_all(diagnoses).await.concat()
}

async fn of_consumer_group(fan_out: &FanOut<'_>, group: &GroupSummary, now_ms: i64) -> Vec<Finding> {
    let mut details = None;
    if findings::needs_diagnosis(group) {
        let get = GetGroup { group: group.name.clone() };
        details = timeout(DIAGNOSIS_PATIENCE, consumption::group(fan_out, &get, now_ms))
            .await
            .ok()
            .and_then(Result::ok);
    }
    findings::of_group(group, details, now_ms)
}

/// A broker group that answers late has a warning from [`of_consumer_groups`].
async fn of_transactions(fan_out: &FanOut<'_>, now_ms: i64) -> Vec<Finding> {
    let get = Call::of(GetTopic { topic: TRANS_CHECK_MAX_TIME_TOPIC.to_owned() });
    let oldest = Call::of(ListTransactions { limit: Some(1), ..Default::default() });
    let both = join(fan_out.execute::<Topic>(None, get), fan_out.execute::<Page<Transaction>>(None, oldest));
    let Ok((given_up, open)) = timeout(ONLY_ANSWER_PATIENCE, Box::pin(both)).await else { return Vec::new() };
    let of_given_up =
        |(broker, topic): (String, Topic)| findings::of_given_up_transactions(&broker, &topic, now_ms);
    let of_open =
        |(_, page): (String, Page<Transaction>)| findings::of_open_transaction(page.items.first()?, now_ms);
    given_up
        .into_iter()
        .flatten()
        .filter_map(of_given_up)
        .chain(open.into_iter().flatten().filter_map(of_open))
        .collect()
}

fn total<'a>(rates: impl IntoIterator<Item = &'a Throughput>, time_ms: i64) -> Throughput {
    rates.into_iter().fold(Throughput { time_ms, ..Throughput::default() }, |all, one| Throughput {
        time_ms,
        stored: all.stored + one.stored,
        delivered: all.delivered + one.delivered,
        rejected: all.rejected + one.rejected,
    })
}

impl BrokerReports {
    /// Takes the members from the report that knows most: that of the newest term, and within a term the leader's.
    fn broker(&self) -> Broker {
        let rank = |report: &&Arc<MemberReport>| {
            (report.view.leader.is_some(), report.view.term, report.view.leader == Some(report.node))
        };
        let Some(best) = self.reports.iter().max_by_key(rank) else {
            return Broker { name: self.name.clone(), ..Broker::default() };
        };
        let mut broker = best.view.clone();
        let has_leader_s_report = broker.leader == Some(best.node);
        for member in &mut broker.members {
            let own = self.reports.iter().find(|report| report.node == member.node);
            member.http_address =
                member.http_address.take().map(|listen| reachable_address(&listen, &member.raft_address));
            let is_late = member.client_address.as_ref().is_some_and(|address| self.late.contains(address));
            member.state = match own {
                Some(own) if own.view.leader.is_none() => MemberState::Leaderless,
                // The leader calls a member absent that stores no entries, as with a full disk.
                Some(_) if member.state == MemberState::Absent => {
                    if member.votes {
                        MemberState::Follower
                    } else {
                        MemberState::Learner
                    }
                }
                None if !has_leader_s_report
                    && (!is_late || broker.leader.is_none())
                    && broker.leader != Some(member.node) =>
                {
                    MemberState::Absent
                }
                _ => member.state,
            };
            member.archive = own.and_then(|report| report.archive.clone());
            (member.disk, member.version) =
                own.map_or((None, None), |report| (report.disk.clone(), Some(report.version.clone())));
        }
        // A leader that a majority no longer answers has not noticed yet that it cannot serve.
        let voters = broker.members.iter().filter(|member| member.votes);
        if voters.clone().filter(|member| member.state != MemberState::Absent).count() * 2 <= voters.count() {
            broker.leader = None;
            broker
                .members
                .iter_mut()
                .filter(|member| member.state != MemberState::Absent)
                .for_each(|member| member.state = MemberState::Leaderless);
        }
        let rejections = self.reports.iter().flat_map(|report| report.rejections.clone());
        Broker {
            connections: self.reports.iter().map(|report| report.view.connections).sum(),
            throughput: total(
                self.reports.iter().map(|report| &report.view.throughput),
                broker.throughput.time_ms,
            ),
            rejections: combined(
                rejections,
                |rejection| rejection.reason.clone(),
                |all, one| all.sends += one.sends,
            ),
            ..broker
        }
    }

    /// Every member counts all stored messages, but only its own deliveries and rejections.
    fn history(&self) -> Vec<Throughput> {
        let samples = self.reports.iter().flat_map(|report| report.history.clone());
        combined(
            samples,
            |sample| sample.time_ms,
            |all, one| {
                *all = Throughput { stored: all.stored.max(one.stored), ..total([&*all, &one], one.time_ms) };
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberState::*;

    fn report(node: u64, term: u64, leader: Option<u64>, states: [MemberState; 3]) -> Arc<MemberReport> {
        let member = |(state, node): (MemberState, u64)| Member {
            node,
            state,
            votes: true,
            client_address: Some(node.to_string()),
            ..Member::default()
        };
        let members = states.into_iter().zip(1..).map(member).collect();
        Arc::new(MemberReport {
            node,
            view: Broker { leader, term, members, ..Broker::default() },
            ..MemberReport::default()
        })
    }

    fn merged(reports: &[Arc<MemberReport>], late: &[&str]) -> (Option<u64>, Vec<MemberState>) {
        let late = late.iter().map(|address| address.to_string()).collect();
        let broker = BrokerReports { name: "a".into(), reports: reports.to_vec(), late }.broker();
        (broker.leader, broker.members.iter().map(|member| member.state).collect())
    }

    #[test]
    fn newest_leader_knows_best_and_a_minority_has_none() {
        let (old, new) = (
            report(1, 4, Some(1), [Leader, Follower, Follower]),
            report(2, 5, Some(2), [Absent, Leader, Follower]),
        );
        assert_eq!(
            merged(&[report(3, 5, Some(2), [Follower, Leader, Follower]), new.clone()], &["1"]),
            (Some(2), vec![Absent, Leader, Follower])
        );
        assert_eq!(merged(&[old, new], &[]), (Some(2), vec![Follower, Leader, Follower]));
        let follower = [report(1, 5, Some(2), [Follower, Leader, Follower])];
        assert_eq!(
            merged(&follower, &["2", "3"]),
            (Some(2), vec![Follower, Leader, Follower]),
            "distant members are not absent"
        );
        assert_eq!(merged(&follower, &["2"]), (Some(2), vec![Follower, Leader, Absent]));
        assert_eq!(
            merged(&[report(1, 6, None, [Follower; 3])], &["2"]),
            (None, vec![Leaderless, Absent, Absent])
        );
        assert_eq!(
            merged(&[report(1, 6, Some(1), [Leader, Absent, Absent])], &[]),
            (None, vec![Leaderless, Absent, Absent])
        );
    }
}
