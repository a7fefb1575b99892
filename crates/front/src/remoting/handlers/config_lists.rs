//! Answers the requests that configure several topics or consumer groups at once.

use crate::reply::{HandlerResult, Refusal, Reply};

/// The answer to a request with several topics or groups lists at most this many reasons for refusals.
const LISTED_REFUSALS_MAX: usize = 10;

/// Builds the answer to a request that configures `count` topics or groups. A refused item does not prevent the others from being
/// applied; the answer lists the reasons for the refusals.
pub(super) fn reply_to_list(count: usize, mut refusals: Vec<Refusal>) -> HandlerResult {
    if refusals.is_empty() {
        return Reply::empty();
    }
    // A refusal caused by lost leadership takes precedence and is returned unchanged, so that the whole request is forwarded to
    // the next leader.
    let at = refusals.iter().position(|refusal| refusal.needs_leader).unwrap_or(0);
    if count == 1 || refusals[at].needs_leader {
        return Err(refusals.swap_remove(at));
    }
    let reasons: Vec<_> = refusals.iter().take(LISTED_REFUSALS_MAX).map(|refusal| &*refusal.remark).collect();
    let remark = format!("{} of {count} refused: {}", refusals.len(), reasons.join("; "));
    Err(Refusal::new(refusals[0].code, remark))
}
