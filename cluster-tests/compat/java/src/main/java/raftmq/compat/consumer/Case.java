package raftmq.compat.consumer;

/** One check of the consumer suite, with its own topics and groups. */
@FunctionalInterface
interface Case {
    /**
     * @return a short description of the result
     * @throws CaseFailure if the broker or the client behaves differently than expected
     */
    String run(Fixture fixture) throws Exception;
}
