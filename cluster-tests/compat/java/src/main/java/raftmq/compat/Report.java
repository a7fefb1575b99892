package raftmq.compat;

/** Prints one line for each check to standard output, and counts the failed checks. */
final class Report {
    private final String label;
    private int failures;

    /** @param label start of each line, which names the client version and the encoding */
    Report(String label) {
        this.label = label;
    }

    void check(boolean passed, String name, String detail) {
        if (!passed) {
            failures++;
        }
        System.out.printf("%-4s %s: %s: %s%n", passed ? "ok" : "FAIL", label, name, detail);
    }

    void info(String name, String detail) {
        System.out.printf("     %s: %s: %s%n", label, name, detail);
    }

    int failures() {
        return failures;
    }
}
