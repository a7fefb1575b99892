package raftmq.compat.consumer;

import static raftmq.compat.consumer.CaseFailure.require;
import static raftmq.compat.consumer.Fixture.SETTLE_MS;
import static raftmq.compat.consumer.Fixture.ARRIVAL_MS_MAX;
import static raftmq.compat.consumer.Fixture.message;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;
import java.util.Map;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.TransactionSendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Cases for transactions: committed messages arrive once, messages that are rolled back never arrive, and brokers check open
 * transactions. The brokers are set to check after 2 s and then every 3 s, up to 3 times.
 */
final class TransactionCases {
    private static final int QUEUES = 4;
    private static final int MESSAGES = 40;
    private static final int CHECKS_MAX = 3;
    private static final long IMMUNE_SECONDS = 5;
    /** The longest wait for clients to use the new leader. They refresh routes only every 30 s. */
    private static final long FAILOVER_MS_MAX = 75_000;
    /** The delay of the first check. By then the clients know the new leader, which can check their transactions. */
    private static final long FIRST_CHECK_SECONDS = 60;
    private static final String CHECK_LIMIT_TOPIC = "TRANS_CHECK_MAX_TIME_TOPIC";

    private TransactionCases() {}

    static void addTo(Map<String, Case> cases) {
        cases.put("transactions/ended", TransactionCases::ended);
        cases.put("transactions/checked", TransactionCases::checked);
        cases.put("transactions/check-limit", TransactionCases::checkLimit);
        cases.put("transactions/first-check-time", TransactionCases::firstCheckTime);
        cases.put("transactions/other-producer", TransactionCases::otherProducer);
        cases.put("failover/transactions", TransactionCases::leaderKilled);
    }

    /**
     * A transaction listener with fixed results for the local transaction and for later checks. It records the checks in an
     * inbox.
     */
    private record FixedListener(
            Function<String, LocalTransactionState> localState, Function<String, LocalTransactionState> checkedState, Inbox checks)
            implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return localState.apply(new String(message.getBody(), StandardCharsets.UTF_8));
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            return checkedState.apply(checks.add(message));
        }
    }

    private static LocalTransactionState byKey(String key) {
        return key.startsWith("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    private static LocalTransactionState unknown(String key) {
        return LocalTransactionState.UNKNOW;
    }

    private static TransactionMQProducer producer(Fixture f, String group, FixedListener knows) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(group);
        f.closeLater(producer::shutdown);
        producer.setNamesrvAddr(f.nameServers());
        producer.setInstanceName(f.suite().nextInstance());
        producer.setTransactionListener(knows);
        producer.start();
        return producer;
    }

    private static TransactionSendResult send(TransactionMQProducer producer, Message message) throws Exception {
        TransactionSendResult sent = producer.sendMessageInTransaction(message, null);
        require(sent.getSendStatus() == SendStatus.SEND_OK, "a send ended with %s", sent.getSendStatus());
        return sent;
    }

    /** Sends messages and commits every second one. @return the keys of the committed messages */
    private static List<String> send(TransactionMQProducer producer, String topic, int count) throws Exception {
        List<String> committed = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            String key = (i % 2 == 0 ? "commit-" : "rollback-") + i;
            send(producer, message(topic, "Tag", key));
            if (i % 2 == 0) {
                committed.add(key);
            }
        }
        return committed;
    }

    private static String ended(Fixture f) throws Exception {
        String topic = f.topic(QUEUES);
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "Tag", inbox);
        Inbox checks = new Inbox();
        TransactionMQProducer producer =
                producer(f, f.group(), new FixedListener(TransactionCases::byKey, TransactionCases::unknown, checks));
        List<String> committed = send(producer, topic, MESSAGES);
        inbox.awaitExactly(committed, ARRIVAL_MS_MAX);
        for (Inbox.Delivery d : inbox.deliveries()) {
            MessageExt m = d.message();
            require(m.getMsgId().equals(m.getTransactionId()) && m.getTopic().equals(topic) && m.getTags().equals("Tag"),
                    "received %s", m);
        }
        return committed.size() + " committed, each received once; " + (MESSAGES - committed.size()) + " rolled back, none received";
    }

    private static String checked(Fixture f) throws Exception {
        String topic = f.topic(QUEUES);
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "*", inbox);
        Inbox checks = new Inbox();
        TransactionMQProducer producer =
                producer(f, f.group(), new FixedListener(TransactionCases::unknown, TransactionCases::byKey, checks));
        List<String> committed = send(producer, topic, MESSAGES);
        inbox.awaitExactly(committed, ARRIVAL_MS_MAX);
        Fixture.await(ARRIVAL_MS_MAX, "a check of each", () -> checks.keys().size() == MESSAGES);
        return MESSAGES + " transactions were checked, " + committed.size() + " of them committed, each received once";
    }

    private static String checkLimit(Fixture f) throws Exception {
        String topic = f.topic(1);
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "*", inbox);
        Inbox checks = new Inbox();
        TransactionMQProducer producer =
                producer(f, f.group(), new FixedListener(TransactionCases::unknown, TransactionCases::unknown, checks));
        TransactionSendResult sent = send(producer, message(topic, "", "unknown"));
        var reader = f.pull(f.group());
        Fixture.await(ARRIVAL_MS_MAX, "the message in " + CHECK_LIMIT_TOPIC, () -> f.readAll(reader, f.queue(CHECK_LIMIT_TOPIC, 0))
                .stream().anyMatch(m -> m.getMsgId().equals(sent.getMsgId())));
        Thread.sleep(SETTLE_MS);
        require(checks.size() == CHECKS_MAX, "checked %d times instead of %d", checks.size(), CHECKS_MAX);
        require(inbox.size() == 0, "the message was delivered");
        return "checked " + checks.size() + " times, then stored in the topic for operators";
    }

    private static String firstCheckTime(Fixture f) throws Exception {
        String topic = f.topic(1);
        Inbox checks = new Inbox();
        TransactionMQProducer producer =
                producer(f, f.group(), new FixedListener(TransactionCases::unknown, TransactionCases::byKey, checks));
        Message immune = message(topic, "", "rollback-immune");
        immune.putUserProperty(MessageConst.PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, String.valueOf(IMMUNE_SECONDS));
        long begin = System.currentTimeMillis();
        send(producer, immune);
        send(producer, message(topic, "", "rollback-other"));
        checks.awaitKeys(List.of("rollback-immune", "rollback-other"), ARRIVAL_MS_MAX);
        long immuneMs = checks.of("rollback-immune").get(0).atMs() - begin;
        long otherMs = checks.of("rollback-other").get(0).atMs() - begin;
        // A Java broker checks transactions every 3 s, so it may check both at the same time.
        require(immuneMs >= IMMUNE_SECONDS * 1_000 - 100 && otherMs < immuneMs + 1_000, "checked after %d ms, the other one after %d ms",
                immuneMs, otherMs);
        return "first checked after " + immuneMs + " ms, the other one after " + otherMs + " ms";
    }

    private static String otherProducer(Fixture f) throws Exception {
        String topic = f.topic(QUEUES);
        String group = f.group();
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "*", inbox);
        Inbox checks = new Inbox();
        TransactionMQProducer first =
                producer(f, group, new FixedListener(TransactionCases::unknown, TransactionCases::unknown, new Inbox()));
        List<String> committed = send(first, topic, MESSAGES);
        first.shutdown();
        // Brokers know a producer after its first send.
        send(producer(f, group, new FixedListener(TransactionCases::byKey, TransactionCases::byKey, checks)), message(topic, "", "commit-other"));
        committed.add("commit-other");
        inbox.awaitExactly(committed, ARRIVAL_MS_MAX + 30_000);
        return "another producer of the group was asked to check " + checks.keys().size();
    }

    private static String leaderKilled(Fixture f) throws Exception {
        String topic = f.topic(QUEUES);
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "*", inbox);
        Inbox checks = new Inbox();
        List<String> expected = new ArrayList<>();
        // Some transactions end before the leader is killed, some are checked afterwards, and the leader is killed during the
        // last one.
        TransactionMQProducer producer = producer(f, f.group(), new FixedListener(key -> {
            if (key.equals("commit-last")) {
                try {
                    f.suite().leaderKill().await();
                } catch (Exception e) {
                    throw new IllegalStateException(e);
                }
                return LocalTransactionState.COMMIT_MESSAGE;
            }
            return key.startsWith("commit-later") ? LocalTransactionState.UNKNOW : byKey(key);
        }, TransactionCases::byKey, checks));
        expected.addAll(send(producer, topic, MESSAGES));
        for (String key : List.of("commit-later-0", "commit-later-1", "commit-last")) {
            Message late = message(topic, "", key);
            late.putUserProperty(MessageConst.PROPERTY_CHECK_IMMUNITY_TIME_IN_SECONDS, String.valueOf(FIRST_CHECK_SECONDS));
            send(producer, late);
            expected.add(key);
        }
        inbox.awaitKeys(expected, FAILOVER_MS_MAX);
        Thread.sleep(SETTLE_MS);
        require(inbox.keys().size() == expected.size(), "received %s", inbox.keys());
        return expected.size() + " committed before, during and after the kill, all received, " + inbox.duplicates() + " duplicates, "
                + checks.size() + " checks";
    }
}
