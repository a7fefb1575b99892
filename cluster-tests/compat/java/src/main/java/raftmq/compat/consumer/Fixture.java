package raftmq.compat.consumer;

import static raftmq.compat.consumer.CaseFailure.require;

import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Provides a case with unique names, and with clients that are shut down when the case ends. */
final class Fixture implements AutoCloseable {
    /**
     * The longest wait for an event that has to happen. A client sends a heartbeat when its queues change, except while it is
     * sending one anyway. The broker then learns the subscription 30 s later, and refuses the client's pulls until then.
     */
    static final long ARRIVAL_MS_MAX = 45_000;
    /** The longest time for a change that a client is notified of. It is below the clients' rebalance period of 20 s. */
    static final long NOTIFY_MS_MAX = 10_000;
    /** The time to wait for messages that must not arrive. */
    static final long SETTLE_MS = 2_000;
    private static final int CONSUME_THREADS = 4;
    private static final int MQADMIN_TRIES = 3;
    private static final long POLL_MS = 20;

    private final Suite suite;
    private final String name;
    private final Deque<AutoCloseable> open = new ArrayDeque<>();
    private int groups;
    private int topics;

    Fixture(Suite suite, String id) {
        this.suite = suite;
        this.name = id.replace('/', '-') + "-" + suite.stamp();
    }

    // --- names and topics ---

    String nameServers() {
        return suite.nameServers();
    }

    Suite suite() {
        return suite;
    }

    /** Returns a new group name. */
    String group() {
        return "g-" + name + (groups++ == 0 ? "" : "-" + groups);
    }

    /** Creates a topic with this many queues through the admin API. */
    String topic(int queues) throws Exception {
        String topic = "t-" + name + (topics++ == 0 ? "" : "-" + topics);
        TopicConfig config = new TopicConfig(topic);
        config.setReadQueueNums(queues);
        config.setWriteQueueNums(queues);
        suite.admin().createAndUpdateTopicConfig(suite.leaderAddress(), config);
        await(ARRIVAL_MS_MAX, "a route of " + topic, () -> routeKnown(topic));
        return topic;
    }

    /** Returns true if the topic has a route. @throws Exception for example if there is no route */
    boolean routeKnown(String topic) throws Exception {
        return !suite.admin().examineTopicRouteInfo(topic).getQueueDatas().isEmpty();
    }

    MessageQueue queue(String topic, int id) {
        return new MessageQueue(topic, suite.brokerName(), id);
    }

    // --- sending ---

    static Message message(String topic, String tag, String key) {
        return new Message(topic, tag, key, key.getBytes(StandardCharsets.UTF_8));
    }

    SendResult send(Message message) throws Exception {
        return sent(suite.producer().send(message));
    }

    SendResult send(Message message, int queue) throws Exception {
        return sent(suite.producer().send(message, queue(message.getTopic(), queue)));
    }

    private static SendResult sent(SendResult result) {
        require(result.getSendStatus() == SendStatus.SEND_OK, "a send ended with %s", result.getSendStatus());
        return result;
    }

    /** Sends messages with the keys PREFIX-0, PREFIX-1 and so on to all queues of a topic in turn. */
    List<String> send(String topic, String prefix, int count) throws Exception {
        List<String> keys = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            String key = prefix + "-" + i;
            send(message(topic, "", key));
            keys.add(key);
        }
        return keys;
    }

    // --- consuming ---

    /** Returns a push consumer that is not started yet. It begins at the first offset and has few threads. */
    DefaultMQPushConsumer push(String group) {
        return shutLater(new DefaultMQPushConsumer(group), DefaultMQPushConsumer::shutdown, consumer -> {
            consumer.setNamesrvAddr(nameServers());
            consumer.setInstanceName(suite.nextInstance());
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.setConsumeThreadMin(CONSUME_THREADS);
            consumer.setConsumeThreadMax(CONSUME_THREADS);
        });
    }

    /** Starts a concurrent consumer that adds all messages to the inbox. */
    DefaultMQPushConsumer collect(String group, String topic, String tags, Inbox inbox) throws Exception {
        DefaultMQPushConsumer consumer = push(group);
        consumer.subscribe(topic, tags);
        collect(consumer, inbox);
        return consumer;
    }

    void collect(DefaultMQPushConsumer consumer, Inbox inbox) throws Exception {
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(inbox::add);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /**
     * Creates the group's retry topic before a test starts its consumers, by consuming a message in another topic. A client that
     * does not find the retry topic at its start only looks again after 30 s, and gets no retries until then.
     */
    void createRetryTopic(String group) throws Exception {
        String topic = topic(1);
        Inbox inbox = new Inbox();
        DefaultMQPushConsumer consumer = collect(group, topic, "*", inbox);
        inbox.awaitKeys(send(topic, "introduction", 1), ARRIVAL_MS_MAX);
        String retryTopic = MixAll.getRetryTopic(group);
        await(ARRIVAL_MS_MAX, "a route of " + retryTopic, () -> routeKnown(retryTopic));
        consumer.shutdown();
    }

    /** Starts a pull consumer. */
    @SuppressWarnings("deprecation") // the client's oldest API is the closest one to the protocol
    DefaultMQPullConsumer pull(String group) throws Exception {
        DefaultMQPullConsumer consumer = shutLater(new DefaultMQPullConsumer(group), DefaultMQPullConsumer::shutdown, c -> {
            c.setNamesrvAddr(nameServers());
            c.setInstanceName(suite.nextInstance());
        });
        consumer.start();
        return consumer;
    }

    /** Returns a lite pull consumer that is not started yet. */
    DefaultLitePullConsumer litePull(String group) {
        return shutLater(new DefaultLitePullConsumer(group), DefaultLitePullConsumer::shutdown, consumer -> {
            consumer.setNamesrvAddr(nameServers());
            consumer.setInstanceName(suite.nextInstance());
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        });
    }

    /** Reads one queue with a pull consumer, from its first offset to the end that it has at the start. */
    @SuppressWarnings("deprecation")
    List<MessageExt> readAll(DefaultMQPullConsumer consumer, MessageQueue queue) throws Exception {
        List<MessageExt> messages = new ArrayList<>();
        long end = consumer.maxOffset(queue);
        long offset = consumer.minOffset(queue);
        while (offset < end) {
            PullResult result = consumer.pull(queue, "*", offset, 32);
            require(result.getPullStatus() == PullStatus.FOUND, "%s at offset %d of %s, which ends at %d",
                    result.getPullStatus(), offset, queue, end);
            messages.addAll(result.getMsgFoundList());
            offset = result.getNextBeginOffset();
        }
        return messages;
    }

    static String clientId(DefaultMQPushConsumer consumer) {
        return consumer.getDefaultMQPushConsumerImpl().getmQClientFactory().getClientId();
    }

    // --- operators' tools ---

    /** Runs mqadmin, and requires that its output contains the given text. */
    String mqadmin(String wanted, String... arguments) throws Exception {
        List<String> all = new ArrayList<>(List.of(arguments));
        all.addAll(List.of("-n", nameServers()));
        String output = Child.mqadmin(all.toArray(String[]::new));
        // On a busy machine the tool may time out. All commands that the cases use can be repeated.
        for (int i = 1; i < MQADMIN_TRIES && output.contains("RemotingTimeoutException"); i++) {
            output = Child.mqadmin(all.toArray(String[]::new));
        }
        require(output.contains(wanted), "mqadmin %s did not print '%s' but: %s", String.join(" ", arguments), wanted,
                output.substring(0, Math.min(output.length(), 600)).replaceAll("\\s+", " "));
        return output;
    }

    /** Sets fields of a group's configuration on all masters. */
    void updateGroup(String group, String... options) throws Exception {
        List<String> arguments = new ArrayList<>(List.of("updateSubGroup", "-c", suite.cluster(), "-g", group));
        arguments.addAll(List.of(options));
        mqadmin("success", arguments.toArray(String[]::new));
    }

    /** Waits until the group has consumed and committed all messages of the topic. */
    void awaitNoLag(String group, String topic) throws Exception {
        await(ARRIVAL_MS_MAX, "the group's lag to become 0", () -> {
            return suite.admin().examineConsumeStats(group, topic).computeTotalDiff() == 0;
        });
    }

    // --- waiting and ending ---

    @FunctionalInterface
    interface Probe {
        boolean holds() throws Exception;
    }

    /** Polls a condition until it is true. An exception counts as false. @return the time that it took, in milliseconds */
    static long await(long timeoutMs, String what, Probe condition) throws InterruptedException {
        long start = System.nanoTime();
        while (true) {
            String last = "";
            try {
                if (condition.holds()) {
                    return (System.nanoTime() - start) / 1_000_000;
                }
            } catch (InterruptedException e) {
                throw e;
            } catch (Exception e) {
                last = ", last error: " + e;
            }
            require((System.nanoTime() - start) / 1_000_000 < timeoutMs, "waited %d ms in vain for %s%s", timeoutMs, what, last);
            Thread.sleep(POLL_MS);
        }
    }

    private <T> T shutLater(T client, Consumer<T> shutdown, Consumer<T> settings) {
        settings.accept(client);
        open.push(() -> shutdown.accept(client));
        return client;
    }

    /** Shuts all clients down. A second shutdown of a client does nothing. */
    @Override
    public void close() {
        while (!open.isEmpty()) {
            try {
                open.pop().close();
            } catch (Exception e) {
                // The result of the case does not depend on this error.
                System.err.println(name + ": shutdown: " + e);
            }
        }
    }

    void closeLater(AutoCloseable resource) {
        open.push(resource);
    }
}
