package raftmq.compat;

import java.util.OptionalLong;
import java.util.StringJoiner;
import java.util.function.Predicate;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/**
 * Tests the official client with its default settings against a running group. A producer sends in every mode of the client, and
 * push consumers have to receive each message unchanged and at the acknowledged position.
 *
 * <p>Arguments: name server addresses, an existing topic, a topic that does not exist yet, messages for each mode, and the
 * seconds in which a consumer has to catch up. The exit code is 0 if all checks pass, 1 if one fails, and 2 if the program
 * cannot run.
 */
public final class RealClients {
    /** The time to wait for messages that must not arrive. */
    private static final long SETTLE_MS = 2_000;
    private static final int PACED_MESSAGES = 40;
    private static final long PACED_PAUSE_MS = 50;
    /**
     * The limit on the median latency of paced messages. Without a wake-up at arrival, a broker checks a waiting pull only after
     * seconds.
     */
    private static final long WAKE_UP_MICROS_MAX = 200_000;
    /** The longest time for a shutdown. Requests without a reply would take 6 s, and the client's own threads take up to 3 s. */
    private static final long SHUTDOWN_MS_MAX = 5_000;

    private final String nameServers;
    private final int count;
    private final long catchUpMs;
    private final Report report;

    private RealClients(String nameServers, int count, long catchUpMs, Report report) {
        this.nameServers = nameServers;
        this.count = count;
        this.catchUpMs = catchUpMs;
        this.report = report;
    }

    public static void main(String[] args) {
        if (args.length != 5) {
            System.err.println("usage: RealClients NAMESRV MADE_TOPIC NEW_TOPIC COUNT CATCH_UP_SECONDS");
            System.exit(2);
        }
        String version = MQVersion.getVersionDesc(MQVersion.CURRENT_VERSION);
        Report report = new Report(version + " " + RemotingCommand.getSerializeTypeConfigInThisServer());
        int exitCode;
        try {
            RealClients suite = new RealClients(
                    args[0], Integer.parseInt(args[3]), Long.parseLong(args[4]) * 1000, report);
            suite.run(args[1], args[2]);
            exitCode = report.failures() == 0 ? 0 : 1;
        } catch (Exception e) {
            report.check(false, "the run", "stopped by " + e);
            e.printStackTrace();
            exitCode = 2;
        }
        System.exit(exitCode);
    }

    private void run(String madeTopic, String newTopic) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(madeTopic + "-producer");
        producer.setNamesrvAddr(nameServers);
        producer.start();
        try {
            madeTopic(producer, madeTopic);
            newTopic(producer, newTopic);
        } finally {
            timed("producer shutdown", producer::shutdown);
        }
    }

    /**
     * Tests a topic that exists: the consumer starts before the messages are sent and restarts later, and another group filters
     * by two tags.
     */
    private void madeTopic(DefaultMQProducer producer, String topic) throws Exception {
        Ledger ledger = new Ledger();
        Sender sender = new Sender(producer, topic, "made topic", ledger, report);
        String group = topic + "-all";
        int fewer = Math.max(count / 10, 1);

        DefaultMQPushConsumer consumer = consumer(group, topic, "*", ledger);
        try {
            sender.sync("sync", count);
            sender.async("async", count);
            sender.oneWay("one-way", count);
            sender.batches("batch", fewer);
            sender.tagged("tagged", fewer);
            ledger.awaitReceived(key -> true, catchUpMs);
            sender.paced("paced", PACED_MESSAGES, PACED_PAUSE_MS);
            ledger.awaitReceived(key -> true, catchUpMs);
        } finally {
            timed("made topic consumer shutdown", consumer::shutdown);
        }
        StringJoiner latencies = new StringJoiner(", ");
        for (String mode : new String[] {"sync", "async", "one-way", "batch", "tagged", "paced"}) {
            ledger.checkMode(report, "made topic receive " + mode, mode);
            OptionalLong median = ledger.medianLatencyMicros(mode);
            latencies.add(mode + " " + (median.isPresent() ? median.getAsLong() + " µs" : "none"));
        }
        report.info("made topic median from send to receipt", latencies.toString());
        long woken = ledger.medianLatencyMicros("paced").orElse(Long.MAX_VALUE);
        report.check(
                woken < WAKE_UP_MICROS_MAX,
                "made topic new messages wake waiting pulls",
                "median under " + WAKE_UP_MICROS_MAX + " µs wanted");
        ledger.checkWhole(report, "made topic received as a whole", key -> true);

        resumedGroup(sender, ledger, group, topic, fewer);
        tagFilter(ledger, topic);
    }

    /** Tests that a restarted group receives the messages that were sent meanwhile, and none of the others again. */
    private void resumedGroup(Sender sender, Ledger ledger, String group, String topic, int messages)
            throws Exception {
        int before = ledger.receipts();
        sender.sync("resumed", messages);
        DefaultMQPushConsumer consumer = consumer(group, topic, "*", ledger);
        try {
            ledger.awaitReceived(key -> true, catchUpMs);
            Thread.sleep(SETTLE_MS);
        } finally {
            timed("made topic resumed consumer shutdown", consumer::shutdown);
        }
        ledger.checkMode(report, "made topic receive resumed", "resumed");
        int receipts = ledger.receipts() - before;
        report.check(
                receipts == messages,
                "made topic offsets after a restart of the consumer",
                receipts + " receipts for " + messages + " messages");
    }

    private void tagFilter(Ledger all, String topic) throws Exception {
        Predicate<String> matching = key -> key.startsWith("tagged/")
                && Integer.parseInt(key.substring("tagged/".length())) % Sender.TAGS.length % 2 == 0;
        Ledger ledger = all.forAnotherGroup();
        DefaultMQPushConsumer consumer = consumer(topic + "-tags", topic, "TagA || TagC", ledger);
        try {
            ledger.awaitReceived(matching, catchUpMs);
            Thread.sleep(SETTLE_MS);
        } finally {
            timed("made topic tag consumer shutdown", consumer::shutdown);
        }
        long expected = all.count(matching);
        report.check(
                expected > 0 && ledger.receipts() == expected,
                "made topic tag filter",
                ledger.receipts() + " receipts for " + expected + " messages with one of two tags");
        ledger.checkWhole(report, "made topic tag filter lets nothing else through", matching);
    }

    /** Tests a topic that the first send creates. The consumer starts after all messages are sent. */
    private void newTopic(DefaultMQProducer producer, String topic) throws Exception {
        Ledger ledger = new Ledger();
        Sender sender = new Sender(producer, topic, "new topic", ledger, report);
        sender.sync("sync", count);
        sender.async("async", count);
        sender.oneWay("one-way", count);
        DefaultMQPushConsumer consumer = consumer(topic + "-all", topic, "*", ledger);
        try {
            ledger.awaitReceived(key -> true, catchUpMs);
        } finally {
            timed("new topic consumer shutdown", consumer::shutdown);
        }
        for (String mode : new String[] {"sync", "async", "one-way"}) {
            ledger.checkMode(report, "new topic receive " + mode, mode);
        }
        ledger.checkWhole(report, "new topic received as a whole", key -> true);
    }

    private DefaultMQPushConsumer consumer(String group, String topic, String tags, Ledger ledger) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(nameServers);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, tags);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                ledger.received(message);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }

    /** Shuts a client down and checks the time. The client unregisters twice and waits up to 3 s for each reply. */
    private void timed(String name, Runnable shutdown) {
        long start = System.nanoTime();
        shutdown.run();
        long elapsedMs = (System.nanoTime() - start) / 1_000_000;
        report.check(elapsedMs < SHUTDOWN_MS_MAX, name, elapsedMs + " ms");
    }
}
