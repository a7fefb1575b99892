//! The one function that decides what is kept: [`decide`]. It reads no table, disk or clock.
//!
//! Everything that is [stored](Stored) goes unless a [`Claim`] covers it. A limit on space can override a
//! claim, if the claim's rank allows that:
//!
//! | rank | claims | yields to |
//! |---|---|---|
//! | soft | the broker's retention time | the local limits, `retention_bytes` and a full disk |
//! | firm | a backlog, children without an index, an unarchived segment while `delete_unarchived` is set | `retention_bytes` and a full disk |
//! | absolute | all others | nothing |
//!
//! The callers only find out what is stored and who claims it, and carry out the verdict. More claims never
//! let more go, so a caller may look for expensive claims only after the cheap ones have let something go.
//! A preview calls the same function with the proposed settings.

mod claim;
mod rules;
mod stored;

pub(crate) use claim::{BacklogClaim, Claim};
pub use claim::{CHILDREN_HOLD, PAUSED_HOLD, UNARCHIVED_HOLD};
pub(crate) use rules::Rules;
pub(crate) use stored::{DiskNeed, LogRange, Reason, Stored};

/// The fate of something that is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It may be deleted. The reason is the mildest one that suffices.
    Goes(Reason),
    /// Its retention time has not passed, and no limit overrides that time.
    Kept,
    /// Its retention time would let it go, but this claim keeps it.
    Held(Claim),
}

impl Verdict {
    pub(crate) fn goes(&self) -> bool {
        matches!(self, Self::Goes(_))
    }
}

/// Decides whether something that is stored may be deleted. If several claims hold it, the verdict names the
/// first one of the highest rank.
pub(crate) fn decide(stored: &Stored, rules: &Rules, claims: &[Claim]) -> Verdict {
    let pause = rules.settings.is_paused.then_some(Claim::Pause);
    let own_time = claims.iter().find_map(Claim::own_time);
    let covering = || pause.iter().chain(claims).filter(|claim| claim.covers(stored, rules, own_time));
    let mut last_reason = Reason::Unclaimed;
    for reason in stored.reasons(rules) {
        if covering().all(|claim| claim.yields_to(reason, rules)) {
            return Verdict::Goes(reason);
        }
        last_reason = reason;
    }
    let standing = || covering().filter(|claim| !claim.yields_to(last_reason, rules));
    match standing().min_by_key(|claim| std::cmp::Reverse(claim.rank(rules))) {
        Some(claim) if !standing().any(Claim::is_retention_time) => Verdict::Held(claim.clone()),
        _ => Verdict::Kept,
    }
}
