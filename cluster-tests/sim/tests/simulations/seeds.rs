//! Runs the simulator with fixed seeds and every kind of fault. `raftmq-sim many` runs fresh seeds.

use raftmq_sim::{FaultKind, Report};

use crate::processes::{run_simulator, start_simulator};

/// Defines one test for each run, from its seed, its kinds of faults and further flags of `raftmq-sim one`.
macro_rules! runs {
    ($($(#[$attribute:meta])* $test:ident: $seed:literal, [$($kind:ident),+], $flags:expr;)*) => {
        const TESTED_KINDS: &[FaultKind] = &[$($(FaultKind::$kind,)+)*];
        $(
            #[test]
            $(#[$attribute])*
            fn $test() {
                assert_promises_are_kept($seed, &[$(FaultKind::$kind),+], $flags);
            }
        )*
    };
}

/// Leaves out the final check on slow disks, which takes long and does not depend on the faults before it.
const QUICK: &str = "--leave slowdisks";

runs! {
    every_promise_is_kept_with_failing_processes: 5,
        [Stop, Hang, PowerLossBehind, SlowDisk, FailedSync, ClientKill], QUICK;
    every_promise_is_kept_with_a_failing_network: 10,
        [Cut, CutOneWay, Delay, Reset, ClientHang, ClientReset], QUICK;
    every_promise_is_kept_with_lost_votes_and_late_leases: 3,
        [LostVote, LateLease, LostTail, ClockJump, ClockDrift], QUICK;
    every_promise_is_kept_with_an_archive: 1, [Archive], "";
    every_promise_is_kept_in_a_secured_cluster: 58,
        [Kill, PowerLoss, Isolation, Reset, ClientKill], "--secure --seconds 6 --leave slowdisks";

    an_emptied_directory_loses_nothing: 19, [EmptiedDisk, Isolation, Kill, PowerLoss], QUICK;
    an_older_copy_of_a_directory_loses_nothing: 13, [OldDisk, Kill, PowerLoss], QUICK;
    a_flipped_bit_loses_nothing: 19, [FlippedBit, Isolation, Kill, PowerLoss], QUICK;
    reads_are_fresh_and_a_group_with_slow_disks_elects: 8, [Isolation, Kill, ClientCut], "";
    full_disks_lose_nothing: 1, [FullDisk, SpentDisk, Kill, PowerLoss], QUICK;
    corruption_of_stopped_members_loses_nothing: 2, [CorruptDisk, LostViews], QUICK;
    corruption_of_running_members_loses_nothing: 2, [CorruptPage, CorruptView, Kill], QUICK;
    full_disks_expire_no_young_messages: 1, [OtherFiles, Outage, JoiningNode], QUICK;
    other_programs_end_no_member_and_cost_no_message_while_a_majority_has_room: 4, [Neighbours], "";
    cluster_scales_without_losing_a_message_or_an_order_or_a_revocation: 1, [Scaling], "--seconds 60";
    every_broker_group_ends_with_the_metadata_that_operators_have_set: 1, [Metadata], "--seconds 90";
    wrong_clock_expires_no_young_messages: 2, [WrongClock, Kill], QUICK;

    members_left_out_by_forced_recovery_stop: 2, [ForcedRecovery], "--seconds 10";
    an_emptied_founder_founds_no_second_group: 1, [EmptiedFounder], "--seconds 10";
    replaced_members_do_not_vote_again: 3, [ReplacedNode], "--seconds 12";
    removed_leader_answers_no_stale_reads: 1, [RemovedLeader], "--seconds 4";
    cloned_directory_replaces_no_member: 3, [ClonedDirectory], "--seconds 12";
    a_restored_directory_finds_members_that_it_did_not_know: 5,
        [RestoredDirectory, ReplacedNode], "--seconds 15";
    partitioned_members_serve_all_clients: 3, [PartialPartition], "--seconds 5";
    a_wrong_clock_delivers_nothing_early: 1, [HoursOff], "--seconds 10";

    group_frees_disks_that_messages_have_filled_2: 2, [ManyMessages], "";
    #[ignore = "second tier"]
    group_frees_disks_that_messages_have_filled_3: 3, [ManyMessages], "";
    #[ignore = "second tier"]
    group_frees_disks_that_messages_have_filled_4: 4, [ManyMessages], "";
    #[ignore = "second tier"]
    group_frees_disks_that_messages_have_filled_5: 5, [ManyMessages], "";
    group_frees_blocks_of_deleted_queues: 2, [ManyQueues], "";
    group_frees_inodes_of_deleted_queues: 3, [FewInodes], "";
    far_clock_ends_nothing_early_5: 5, [FarClock], "";
    #[ignore = "second tier"]
    far_clock_ends_nothing_early_6: 6, [FarClock], "";
    long_delays_are_kept_without_their_segments: 1, [LongDelays], "";
    #[ignore = "second tier"]
    leader_with_the_largest_disk_leaves_its_followers_the_space_to_carry: 900_015, [ManyMessages], "";
    #[ignore = "second tier"]
    burst_of_pending_messages_between_two_scans_leaves_the_space_to_carry: 1_798_676_963_004, [ManyMessages], "--seconds 10";
    #[ignore = "second tier"]
    full_follower_behind_the_start_of_the_log_gets_a_snapshot_from_a_new_leader: 1_200_041, [ManyQueues], "";
    #[ignore = "second tier"]
    follower_whose_queues_fill_its_disk_restores_a_snapshot: 1_300_167, [ManyQueues], "";
}

fn assert_promises_are_kept(seed: u64, kinds: &[FaultKind], flags: &str) {
    let names: Vec<_> = kinds.iter().map(FaultKind::to_string).collect();
    let output = run_simulator(&format!("one --json --seed {seed} --kinds {} {flags}", names.join(",")));
    // Commands of simulated operators print their lines before the report.
    let report: Report = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    println!("{report}");
    // The seed alone decides which faults are drawn, so no change of the broker can make this fail.
    for kind in kinds {
        let is_drawn = report.drawn.contains(kind) || report.faults.get(kind).is_some_and(|count| *count > 0);
        assert!(is_drawn, "seed {seed} draws no fault of the kind {kind}, so choose another seed");
    }
}

#[test]
fn every_kind_of_fault_has_a_run() {
    let missing: Vec<_> = FaultKind::ALL.iter().filter(|kind| !TESTED_KINDS.contains(kind)).collect();
    assert!(missing.is_empty(), "{missing:?} need a run in this file");
}

#[test]
fn seed_fails_at_its_time_limit() {
    let output = start_simulator("many --from=1 --count=1 --kinds=kill --seconds=100000 --time-limit=0");
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stdout).contains("Ends was broken"));
}
