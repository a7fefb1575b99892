package raftmq.compat.consumer;

/** Thrown when a case finds an unexpected result. */
final class CaseFailure extends RuntimeException {
    private static final long serialVersionUID = 1L;

    CaseFailure(String message) {
        super(message);
    }

    static void require(boolean holds, String format, Object... arguments) {
        if (!holds) {
            throw new CaseFailure(String.format(format, arguments));
        }
    }
}
