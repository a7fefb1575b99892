//! Registers this member and the group's topics at every name server.
//!
//! Each name server has its own task, so that an unreachable one delays neither the others nor the broker. A member
//! registers when it starts, when its role or a topic changes, and regularly. Changes during a registration are sent with
//! the next one. When a member stops, the same task unregisters it, so that no later registration can undo that.
//!
//! A member is *cut off* if for a while it has neither been the leader nor been able to reach one. It reports this to the name
//! servers, which then stop routing clients to it. If no other leader is registered, a name server makes clients that ask for
//! routes switch to another name server, which may know a new leader.
//!
//! A leader that cannot connect to a name server registers through another member. So a name server lists the leader as long as
//! some member can reach both the leader and that name server.

use std::sync::atomic::Ordering;

use tokio::time::{Instant, sleep_until};

use crate::group::group_context::GroupContext;
use crate::group::registration_status::{KnownNameServer, NameServerStatus};
use crate::limits::{REGISTRATION_INTERVAL, REGISTRATION_RETRY_DELAY};
use crate::name_servers::name_guard::NameGuard;
use crate::name_servers::name_server::{NameServer, RegistrationSession};
use crate::name_servers::peer::PeerError;

/// For this long after startup, an unanswered registration logs no warning. Name servers can be embedded in the other members,
/// which may not have started yet.
const START_GRACE_MS: u64 = 10_000;

/// Keeps this member registered at a name server, and unregisters it once `is_leaving` is set.
pub(crate) async fn maintain_registration(context: &GroupContext, known: &KnownNameServer) {
    let name_server = NameServer { context, address: &known.address };
    let mut role = context.replica.watch_role();
    let mut topics = context.state.topics.subscribe();
    let mut settings = context.state.config_overrides.subscribe();
    let mut is_leaving = context.registration_status.is_leaving.subscribe();
    let mut session = None;
    let mut guard = NameGuard::default();
    let mut was_cut_off = false;
    let mut not_forwarded = None;
    loop {
        role.mark_unchanged();
        topics.mark_unchanged();
        let is_cut_off = context.is_cut_off();
        if std::mem::replace(&mut was_cut_off, is_cut_off) && !is_cut_off {
            // Contact with a leader is back. Force a new registration, which tells the name server that this member is no longer
            // cut off.
            session = None;
        }
        let knows_its_place = || name_server.knows_its_place(&context.replica.role());
        let knew_its_place = knows_its_place();
        let mut outcome = register(&name_server, &mut guard, &mut session, is_cut_off).await;
        if let (Err(PeerError::Call(_)), Some(leader)) = (&outcome, name_server.leader_identity())
            && not_forwarded.is_none_or(|(identity, until)| identity != leader || until <= Instant::now())
        {
            match name_server.register_through_any_member(leader).await {
                Some(forwarded) => outcome = Ok(session.insert(forwarded).topics_version),
                // Back off for a whole interval: a forwarded registration is expensive, because it lists all topics.
                None => not_forwarded = Some((leader, Instant::now() + REGISTRATION_INTERVAL)),
            }
        }
        let next = match outcome {
            Ok(version) => {
                let was_asked = session.is_some() || is_cut_off;
                record_outcome(
                    context,
                    known,
                    NameServerStatus { topics_version: version, ..NameServerStatus::default() },
                    was_asked,
                );
                // No event tells that this member has learned its place in the group, so that is polled.
                let is_settled = knew_its_place && knows_its_place();
                let pause = if is_settled { REGISTRATION_INTERVAL } else { REGISTRATION_RETRY_DELAY };
                session
                    .as_ref()
                    .map_or_else(|| Instant::now() + pause, RegistrationSession::next_registration_at)
            }
            Err(error) => {
                tracing::debug!(
                    name_server = name_server.address, %error,
                    "the registration has failed and will be repeated"
                );
                record_outcome(
                    context,
                    known,
                    NameServerStatus { is_failing: true, ..NameServerStatus::default() },
                    !matches!(error, PeerError::NameTaken(_)),
                );
                Instant::now() + REGISTRATION_RETRY_DELAY
            }
        };
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = topics.changed() => if changed.is_err() { return },
            // The broker-wide permission setting affects every topic's registered permission, so register all topics again.
            changed = settings.changed() => match changed {
                Ok(()) => session = None,
                Err(_) => return,
            },
            () = sleep_until(next) => {}
            () = wait_until_closed(context, session.as_ref()) => {}
            () = context.wait_for_cut_off(!is_cut_off) => {}
            _ = is_leaving.wait_for(|leaves| *leaves) => break,
        }
    }
    // Register once more before unregistering: the name server may still list this member under the leader's broker id 0, which
    // now belongs to another member.
    let is_retired = context.registration_status.is_retired.load(Ordering::Acquire);
    let outcome = match is_retired {
        true => None,
        false => Some(register(&name_server, &mut guard, &mut session, false).await),
    };
    // Mark the name server as failing, so that topic changes stop waiting for their registration there.
    record_outcome(
        context,
        known,
        NameServerStatus { is_failing: true, ..NameServerStatus::default() },
        false,
    );
    let unregistered = match (outcome, name_server.identity()) {
        (None, _) => name_server.unregister_retired().await,
        (Some(Ok(_)), Some(identity)) => name_server.unregister(identity).await,
        (Some(outcome), _) => outcome.map(drop),
    };
    if let Err(error) = unregistered {
        tracing::debug!(name_server = name_server.address, %error, "this member could not be unregistered");
    }
}

/// Waits until the connection of the last registration closes. Never returns if `session` is `None`.
async fn wait_until_closed(context: &GroupContext, session: Option<&RegistrationSession>) {
    match session {
        Some(session) => session.wait_until_closed(context).await,
        None => std::future::pending().await,
    }
}

/// Registers everything that the name server does not know yet. Returns the topic table version that it knows afterwards.
async fn register(
    name_server: &NameServer<'_>,
    guard: &mut NameGuard,
    session: &mut Option<RegistrationSession>,
    is_cut_off: bool,
) -> Result<u64, PeerError> {
    let before = session.take();
    if name_server.identity().is_some() {
        guard.check(name_server, before.is_some()).await?;
    }
    // A member that must not register in its current role returns this version anyway, so that topic changes do not wait for a
    // registration that will not happen.
    let version = name_server.context.state.topics.version();
    let new_session = match name_server.identity() {
        Some(identity) => Some(name_server.register(identity, before, is_cut_off).await?),
        None => None,
    };
    if is_cut_off {
        name_server.report_cut_off().await?;
    }
    *session = new_session;
    Ok(session.as_ref().map_or(version, |session| session.topics_version))
}

/// Records the result of an attempt to register, and logs when the name server stops or resumes answering. One that has never
/// answered gets `START_GRACE_MS` to start. If no request was sent (`was_asked` is false), the warning state stays the same.
fn record_outcome(
    context: &GroupContext,
    known: &KnownNameServer,
    mut status: NameServerStatus,
    was_asked: bool,
) {
    let before = *known.status.borrow();
    let is_patient = before.topics_version == 0 && context.process.uptime_ms() < START_GRACE_MS;
    status.is_warned = is_silent(before, status, was_asked, is_patient);
    known.status.send_replace(status);
    let name_server = &known.address;
    match (before.is_warned, status.is_warned) {
        (false, true) => {
            tracing::warn!(
                event = "name-server-unreachable",
                name_server,
                "the name server does not answer; this member keeps trying"
            )
        }
        (true, false) => tracing::info!(name_server, "the name server answers again"),
        _ => {}
    }
}

/// Returns true if the name server counts as unresponsive, which is logged as a warning. `was_asked` is true if a request was
/// sent to it, and `is_patient` is true during the grace period after startup.
fn is_silent(before: NameServerStatus, status: NameServerStatus, was_asked: bool, is_patient: bool) -> bool {
    if was_asked { status.is_failing && (before.is_warned || !is_patient) } else { before.is_warned }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_server_without_request_keeps_its_status() {
        let silent = NameServerStatus { is_failing: true, is_warned: true, ..NameServerStatus::default() };
        let (failed, done) = (NameServerStatus { is_warned: false, ..silent }, NameServerStatus::default());
        assert!(is_silent(done, failed, true, false) && !is_silent(done, failed, true, true));
        assert!(!is_silent(silent, done, true, false));
        // Without a request, the warning state stays as it was. That happens for a new leader that is not ready yet, and for a
        // member that is stopping.
        assert!(is_silent(silent, done, false, false) && !is_silent(done, failed, false, false));
    }
}
