//! Fuzz targets for the replicated state: commands in the log, and checkpoints.

use raftmq_broker::state::State;

/// Applies the input to the replicated state, as if it were a command in the Raft log.
pub(crate) fn fuzz_raft_command(data: &[u8]) {
    let tables = State::default().tables();
    // Errors are expected and ignored: the command may be invalid in the current state.
    let _ = (tables.apply(data, true), tables.apply(data, true));
    let images = tables.capture_images()().expect("every state can be frozen");
    let restored = State::default().tables();
    restored.restore(&images).expect("images of a state can be restored");
    assert_eq!(restored.capture_images()().expect("every state can be frozen"), images);
}

/// Treats the input as a checkpoint file. If the replicated state can be restored from it, queries its topics, groups, offsets
/// and locks.
pub(crate) fn fuzz_raft_state(data: &[u8]) {
    let state = State::default();
    if !raftmq_raft::fuzzing::fuzz_state_image(data, &state.tables()) {
        return;
    }
    for topic in state.topics.all() {
        assert!(state.topics.has(&topic.name));
        state.offsets.groups_with_offsets(&topic.name);
    }
    for group in state.groups.all() {
        state.offsets.of_group(&group.name);
        state.locks.has_lock(&group.name, state.locks.clock_ms());
    }
}
