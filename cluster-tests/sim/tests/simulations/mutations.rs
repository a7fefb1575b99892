//! Tests that the simulator catches every mutation. `src/mutations.rs` has the run and the known seed of each.

use raftmq_world::Mutation;

use crate::processes::run_simulator;

/// A change of the broker can make a known seed miss its mutation. A fifth of the seeds or more catch it, so one of this many does.
const SEEDS_MAX: u32 = 80;

fn assert_caught(mutation: Mutation) {
    println!("{}", run_simulator(&format!("mutations --only {mutation:?} --count {SEEDS_MAX} --jobs 1")));
}

/// Defines one test for each mutation.
macro_rules! mutation_tests {
    ($($(#[$attribute:meta])* $test:ident: $mutation:ident,)*) => {
        // This does not compile while a mutation has no test.
        const _: fn(Mutation) = |mutation| match mutation {
            $(Mutation::$mutation => {})*
        };
        $(
            #[test]
            #[ignore = "second tier"]
            $(#[$attribute])*
            fn $test() {
                assert_caught(Mutation::$mutation);
            }
        )*
    };
}

mutation_tests! {
    ack_before_sync_is_caught: AckBeforeSync,
    forget_vote_is_caught: ForgetVote,
    vote_in_doubt_is_caught: VoteInDoubt,
    vote_before_sync_is_caught: VoteBeforeSync,
    skip_truncation_sync_is_caught: SkipTruncationSync,
    apply_twice_is_caught: ApplyTwice,
    serve_without_lease_is_caught: ServeWithoutLease,
    lease_from_reply_is_caught: LeaseFromReply,
    two_founders_is_caught: TwoFounders,
    deliver_without_progress_is_caught: DeliverWithoutProgress,
    keep_counters_at_start_is_caught: KeepCountersAtStart,
    store_behind_drop_is_caught: StoreBehindDrop,
    commit_without_note_is_caught: CommitWithoutNote,
    store_every_try_is_caught: StoreEveryTry,
    forget_writes_is_caught: ForgetWrites,
    end_log_at_corruption_is_caught: EndLogAtCorruption,
    trust_old_disk_reports_is_caught: TrustOldDiskReports,
    stamp_by_own_clock_is_caught: StampByOwnClock,
    ignore_successor_group_is_caught: IgnoreSuccessorGroup,
    forget_replacement_is_caught: ForgetReplacement,
    accept_cloned_directory_is_caught: AcceptClonedDirectory,
    lead_after_removal_is_caught: LeadAfterRemoval,
    accept_any_signature_is_caught: AcceptAnySignature,
    commit_unacknowledged_is_caught: CommitUnacknowledged,
    expire_without_copy_is_caught: ExpireWithoutCopy,
    expire_acknowledged_is_caught: ExpireAcknowledged,
    confirm_late_acknowledgement_is_caught: ConfirmLateAcknowledgement,
    retry_forever_is_caught: RetryForever,
    pop_past_unacknowledged_is_caught: PopPastUnacknowledged,
    end_leases_during_rounds_is_caught: EndLeasesDuringRounds,
    recall_during_delivery_is_caught: RecallDuringDelivery,
    keep_unconfirmed_leases_is_caught: KeepUnconfirmedLeases,
    share_object_keys_is_caught: ShareObjectKeys,
    delete_repeated_object_is_caught: DeleteRepeatedObject,
    delete_unconfirmed_object_is_caught: DeleteUnconfirmedObject,
    count_archive_twice_is_caught: CountArchiveTwice,
}
