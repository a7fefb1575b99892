//! Takes an operator's change to all broker groups. One of them, the *writer*, tries the change and stores its records. The others
//! are then asked to reconcile at once, so that the operator learns their results.

use futures_util::future::join_all;
use raftmq_access::{Rule, UserPart};
use raftmq_api::{
    Finding, FindingName, LayoutPlan, Problem, ProblemKind, PutUser, Request, RetireBroker, Severity,
    UserRole, tr,
};
use raftmq_broker::state::SubjectKind;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::checks::{is_deletion, is_temporary, is_valid};
use super::exchange::Peers;
use super::namesakes::judging_alone;
use crate::brokers::Brokers;
use crate::call::{Call, Recorded};
use crate::cluster_groups::ClusterGroups;
use crate::fan_out::FanOut;
use crate::level9;
use crate::records::definitions::Values;
use crate::records::{View, roster};

fn changes_users(request: &Request) -> bool {
    matches!(
        request,
        Request::PutUser(_) | Request::DeleteUser(_) | Request::ImportUsers(_) | Request::CopyUsers(_)
    )
}

/// Returns true if the rules that a change allows may replace wider ones. A node without members cannot tell.
fn narrows_rules(brokers: &Brokers, put: &PutUser) -> bool {
    let parts = UserPart::adding(put.allow.iter().filter_map(|text| Rule::parse(text, true).ok()).collect());
    let members = brokers.all_running();
    members.is_empty() && !parts.is_empty()
        || members.iter().any(|member| {
            let users = member.state().users.directory();
            parts.iter().any(|part| part.revokes(users.user(&put.name).map(AsRef::as_ref)))
        })
}

fn is_revocation(brokers: &Brokers, request: &Request) -> bool {
    match request {
        Request::DeleteUser(_) => true,
        Request::PutUser(put) if !put.create => {
            put.secret.is_some()
                || put.enabled == Some(false)
                || put.role.is_some_and(|role| role != UserRole::Own)
                || !put.deny.is_empty()
                || !put.revoke.is_empty()
                || narrows_rules(brokers, put)
        }
        _ => false,
    }
}

/// Returns `None` if the broker group does not use records, or does not know the call.
async fn call_if_known<T: DeserializeOwned>(
    fan_out: &FanOut<'_>,
    broker: &str,
    call: &Call,
) -> Result<Option<T>, Problem> {
    match fan_out.brokers.execute(&fan_out.directory, broker, call).await {
        Err(problem) if problem.kind == ProblemKind::Refused => Ok(None),
        answer => serde_json::from_value(answer?).map_err(|error| ProblemKind::Failed.with(error)),
    }
}

/// Executes an action on all broker groups, through records if it changes metadata.
pub async fn act_everywhere(
    fan_out: &FanOut<'_>,
    request: &Request,
) -> Result<Vec<(String, Value)>, Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    let plain = Call::of(request.clone());
    let listed = directory.select(None)?;
    let cluster_groups = ClusterGroups::of(&brokers.node);
    let own = brokers
        .running(&cluster_groups.first_group)
        .filter(|_| listed.len() == 1 && !cluster_groups.has_others);
    let is_alone = own.is_some_and(|own| !own.knows_others());
    if !changes_users(request) && (is_alone || Values::of_any(request, 0, &*brokers.node.settings).is_none())
    {
        return fan_out.execute(None, plain).await;
    }
    let Some((writer, Recorded { result, records, expected, without_records })) =
        find_writer(fan_out, &cluster_groups, request).await?
    else {
        return Box::pin(level9::act_everywhere(fan_out, request)).await;
    };
    if !is_valid(&result) {
        return fan_out.combine(&plain, vec![(&writer, result)]);
    }
    let scope = records.first().map(|record| record.scope.clone());
    let is_recorded = |name: &str| scope.as_ref().is_some_and(|scope| scope.includes(name));
    let reconcile = Call::Reconcile { writer: writer.clone(), records };
    let execute = async |name: &str| {
        if name == writer {
            return result.clone();
        }
        if is_recorded(name)
            && let Some(result) = call_if_known(fan_out, name, &reconcile).await?
        {
            return result;
        }
        brokers.execute(directory, name, &plain).await
    };
    let results = join_all(listed.iter().map(|name| execute(name))).await;
    let mut results: Vec<_> = listed.iter().copied().zip(results).collect();
    let mut postponed = Vec::new();
    for name in expected.iter().filter(|name| is_recorded(name) && !listed.contains(&name.as_str())) {
        let absence = tr!("answer-change-postponed", name);
        match changes_users(request) {
            true => results.push((name, Err(ProblemKind::Unavailable.with(absence)))),
            false => postponed.push(absence),
        }
    }
    postponed.iter().for_each(|absence| fan_out.warn(format!("{absence}.")));
    for name in without_records.iter().filter(|name| !listed.contains(&name.as_str())) {
        fan_out.warn(tr!("answer-change-missed", name));
    }
    let is_late = |(name, result): &&(&str, Result<Value, Problem>)| {
        is_recorded(name)
            && (expected.contains(*name) || cluster_groups.contains(name))
            && result.as_ref().is_err_and(is_temporary)
    };
    let late: Vec<_> = results.iter().filter(is_late).map(|(name, _)| *name).collect();
    fan_out.combine_with_late(&plain, results, &late).map_err(|problem| match problem.kind {
        // The subject may be on an absent broker group, where the change will still take effect.
        ProblemKind::NotFound => problem.kind.with([vec![problem.detail], postponed].concat().join(". ")),
        _ => problem,
    })
}

/// The first broker group is the writer. While it has no leader, another broker group takes a revocation, or any change of a
/// cluster that was never scaled. Returns `None` while the cluster uses the journal.
async fn find_writer(
    fan_out: &FanOut<'_>,
    cluster_groups: &ClusterGroups,
    request: &Request,
) -> Result<Option<(String, Recorded)>, Problem> {
    let first_group = cluster_groups.first_group.as_str();
    let needs_first_group = cluster_groups.can_outlive_first_group();
    let others = fan_out.directory.select(None)?.into_iter();
    let others = others.filter(|name| {
        *name != first_group && (!needs_first_group || is_revocation(fan_out.brokers, request))
    });
    let namesakes = judging_alone(fan_out, request).await;
    let mut failures = Vec::new();
    for writer in Vec::from_iter([first_group].into_iter().chain(others)) {
        let listed = fan_out.directory.addresses.keys().cloned().collect();
        let call = Call::Record {
            request: Box::new(request.clone()),
            listed,
            except: namesakes.iter().filter(|name| *name != writer).cloned().collect(),
        };
        match call_if_known(fan_out, writer, &call).await {
            Ok(recorded) => return Ok(recorded.map(|recorded| (writer.to_owned(), recorded))),
            Err(problem) if problem.kind == ProblemKind::OutcomeUnknown => {
                return Err(problem.kind.with(format!(
                    "{writer}: {problem}. The outcome of your change is not known yet. The change will be applied \
                     either to all broker groups or to none of them"
                )));
            }
            Err(problem) => failures.push(format!("{writer}: {problem}")),
        }
    }
    let failures = failures.join("; ");
    Err(ProblemKind::Unavailable.with(match needs_first_group {
        true => format!(
            "{failures}. Changes for the whole cluster are possible only while the broker group {first_group} has a leader. \
             To change only one broker group now, select that broker group with --broker"
        ),
        false => failures,
    }))
}

/// Returns a broker group that the cluster expects, but that no name server lists.
pub fn unlisted_group(fan_out: &FanOut<'_>) -> Option<String> {
    let FanOut { brokers, directory, .. } = fan_out;
    let peers = Peers::listed_in(brokers, directory.clone());
    let members = brokers.all_running();
    let expected = members.iter().flat_map(|own| own.records(|set| peers.expected(set)));
    let placed = peers.cluster_groups.all().map(str::to_owned);
    expected.chain(placed).find(|name| !directory.addresses.contains_key(name))
}

/// Returns true if a consumer group with this name may have been deleted. A node without members cannot tell.
pub fn may_have_deleted_group(brokers: &Brokers, name: &str) -> bool {
    let subject = SubjectKind::Group.named(name);
    let members = brokers.all_running();
    let mut records =
        members.iter().flat_map(|own| own.records(|set| View::new(set, own.name()).of(&subject)));
    members.is_empty() || records.any(|record| is_deletion(&record))
}

/// Stops expecting a broker group that is down and in no layout. Returns `None` if the request is about another kind.
pub async fn forget_separate_group(
    fan_out: &FanOut<'_>,
    retire: &RetireBroker,
) -> Result<Option<LayoutPlan>, Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    let broker = &retire.broker;
    let peers = Peers::listed_in(brokers, directory.clone());
    let is_placed = brokers.node.layout().is_some_and(|layout| layout.groups.contains_key(broker));
    let own = brokers.all_running().into_iter().find(|own| {
        own.records(|set| {
            peers.expected(set).contains(broker) || roster::without_records(set, u64::MAX).contains(broker)
        })
    });
    let Some(own) = own.filter(|_| retire.force && !is_placed && !directory.addresses.contains_key(broker))
    else {
        return Ok(None);
    };
    if !retire.preview {
        let records = vec![roster::service(broker, own.recorder().next_version(), false)];
        let news = Call::Reconcile { writer: own.name().to_owned(), records };
        brokers.call::<Value>(directory, &peers.cluster_groups.first_group, &news).await?;
    }
    Ok(Some(LayoutPlan {
        message: if retire.preview {
            tr!("layout-preview")
        } else {
            tr!("layout-forget-broker-done", broker)
        },
        brokers: vec![broker.clone()],
        change: None,
        steps: vec![tr!("layout-step-abandon-broker", broker)],
        notes: Vec::new(),
    }))
}

/// Names the broker groups that have missed changes, as the leader of the first broker group sees them.
pub async fn behind_findings(fan_out: &FanOut<'_>, with_leader: &[&str]) -> Result<Vec<Finding>, Problem> {
    let cluster_groups = ClusterGroups::of(&fan_out.brokers.node);
    if !cluster_groups.has_others || !with_leader.contains(&cluster_groups.first_group.as_str()) {
        return Ok(Vec::new());
    }
    let behind: Vec<String> =
        fan_out.brokers.call(&fan_out.directory, &cluster_groups.first_group, &Call::Behind).await?;
    let finding = |broker: String| {
        let text = tr!("layout-finding-changes-missed", broker);
        let remedy = tr!("layout-finding-changes-missed-remedy");
        Finding {
            broker: Some(broker),
            ..Finding::new(FindingName::ChangesMissed, Severity::Warning, text, remedy)
        }
    };
    Ok(behind.into_iter().map(finding).collect())
}
