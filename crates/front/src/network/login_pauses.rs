//! Slows down the guessing of secrets on a connection that several users may share. After a failed login,
//! the next one with the same name waits, and other names do not.

use parking_lot::Mutex;
use raftmq_access::FAILED_AUTHENTICATION_PAUSE;
use raftmq_message::hash::java_hash;
use tokio::time::{Instant, sleep_until};

use crate::limits::{GRPC_LOGIN_WAIT_MAX, GRPC_PAUSED_NAMES_MAX};

/// The hashes of the names that have failed, each with the end of its pause, the oldest first.
#[derive(Default)]
pub(crate) struct LoginPauses(Mutex<Vec<(i32, Instant)>>);

impl LoginPauses {
    /// Runs `login` once `name` has no pause. Returns `None` if other logins keep failing for too long,
    /// or if `claim_wait` does not allow a wait.
    pub(crate) async fn attempt<T, E, C>(
        &self,
        name: &str,
        claim_wait: impl Fn() -> Option<C>,
        login: impl FnOnce() -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let name = java_hash(name);
        let mut now = Instant::now();
        let deadline = now + GRPC_LOGIN_WAIT_MAX;
        while now < deadline {
            let end = {
                let mut pauses = self.0.lock();
                pauses.retain(|(_, end)| *end > now);
                let is_full = pauses.len() >= GRPC_PAUSED_NAMES_MAX;
                let Some((_, end)) = pauses.iter().find(|(failed, _)| is_full || *failed == name) else {
                    // The lock is held, so that concurrent calls cannot guess at the same time.
                    let pause = (name, now + FAILED_AUTHENTICATION_PAUSE);
                    return Some(login().inspect_err(|_| pauses.push(pause)));
                };
                *end
            };
            let _claim = claim_wait()?;
            sleep_until(end).await;
            now = Instant::now();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_guesses_are_paced_and_delay_no_other_name() {
        let pauses = LoginPauses::default();
        let guess = || pauses.attempt("alice", || Some(()), || Err::<(), ()>(()));
        assert_eq!(guess().await, Some(Err(())));
        assert_eq!(
            pauses.attempt("bob", || Some(()), || Ok::<(), ()>(())).now_or_never(),
            Some(Some(Ok(())))
        );
        let began = Instant::now();
        let checked = join_all((0..3).map(|_| guess())).await.into_iter().flatten().count();
        assert!(began.elapsed() >= FAILED_AUTHENTICATION_PAUSE * (checked as u32).saturating_sub(1));
    }
}
