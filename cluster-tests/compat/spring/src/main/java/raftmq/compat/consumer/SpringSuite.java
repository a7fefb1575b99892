package raftmq.compat.consumer;

/** Runs the cases for applications with rocketmq-spring, with the arguments and results of {@link Suite}. */
public final class SpringSuite {
    private SpringSuite() {}

    public static void main(String[] args) {
        // Cases start their applications at the same time, and Spring Boot's setup of the log is not thread-safe.
        System.setProperty("org.springframework.boot.logging.LoggingSystem", "none");
        System.exit(Suite.run(args, SpringCases.all()));
    }
}
