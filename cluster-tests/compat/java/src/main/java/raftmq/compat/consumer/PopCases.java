package raftmq.compat.consumer;

import static raftmq.compat.consumer.CaseFailure.require;
import static raftmq.compat.consumer.Fixture.ARRIVAL_MS_MAX;
import static raftmq.compat.consumer.Fixture.message;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import java.util.function.Predicate;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** Cases for consumers that let the broker assign their queues, and that pop. Only 5.x clients have these calls. */
final class PopCases {
    /** The shortest invisible time that the client allows. */
    private static final long INVISIBLE_MS = 5_000;
    private static final int MESSAGES = 200;

    private PopCases() {}

    static void addTo(Map<String, Case> cases) {
        cases.put("pop/assigned", PopCases::assigned);
        cases.put("pop/shared-queue", PopCases::sharedQueue);
        cases.put("pop/tags", PopCases::tags);
        cases.put("pop/invisible-time", PopCases::invisibleTime);
        cases.put("pop/retry", PopCases::retry);
        cases.put("pop/dead-letter", PopCases::deadLetter);
        cases.put("pop/recall", PopCases::recall);
        // The script chooses the fault.
        List.of("pop", "pop-hang", "pop-restart").forEach(name -> cases.put("failover/" + name, PopCases::failover));
    }

    /** Calls a method by its name, as the suite also compiles with clients that lack it. */
    static Object call(Object target, String name, Object... arguments) throws Exception {
        Predicate<Method> fits = method -> method.getName().equals(name) && method.getParameterCount() == arguments.length;
        try {
            return Arrays.stream(target.getClass().getMethods()).filter(fits).findFirst().orElseThrow().invoke(target, arguments);
        } catch (InvocationTargetException e) {
            throw e.getCause() instanceof Exception cause ? cause : e;
        }
    }

    /** Sets a group's mode for a topic to POP or PULL. */
    static void setMode(DefaultMQAdminExt admin, String broker, String group, String topic, String mode) throws Exception {
        Class<?> modes = Class.forName("org.apache.rocketmq.common.message.MessageRequestMode");
        call(admin, "setMessageRequestMode", broker, topic, group, modes.getField(mode).get(null), -1, 10_000L);
    }

    private static String popGroup(Fixture f, String topic, int retries) throws Exception {
        String group = f.group();
        f.updateGroup(group, "-r", String.valueOf(retries));
        setMode(f.suite().admin(), f.suite().leaderAddress(), group, topic, "POP");
        return group;
    }

    private interface Work {
        boolean succeeds(MessageExt message) throws InterruptedException;
    }

    private static void consume(Fixture f, String group, String topic, String tags, Inbox inbox, Work work) throws Exception {
        DefaultMQPushConsumer consumer = f.push(group);
        call(consumer, "setClientRebalance", false);
        call(consumer, "setPopInvisibleTime", INVISIBLE_MS);
        consumer.subscribe(topic, tags);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            inbox.add(messages.get(0));
            try {
                return work.succeeds(messages.get(0)) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
            } catch (InterruptedException e) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
        });
        consumer.start();
    }

    private static String assigned(Fixture f) throws Exception {
        String topic = f.topic(4);
        Inbox inbox = new Inbox();
        consume(f, f.group(), topic, "*", inbox, message -> true);
        inbox.awaitExactly(f.send(topic, "k", MESSAGES), ARRIVAL_MS_MAX);
        return MESSAGES + " messages, each once";
    }

    private static String sharedQueue(Fixture f) throws Exception {
        String topic = f.topic(1);
        String group = popGroup(f, topic, 16);
        Inbox all = new Inbox();
        List<Inbox> members = List.of(new Inbox(), new Inbox(), new Inbox());
        for (Inbox member : members) {
            consume(f, group, topic, "*", member, message -> all.add(message) != null);
        }
        List<String> keys = new ArrayList<>();
        Fixture.await(ARRIVAL_MS_MAX, "each member to get a message", () -> {
            keys.addAll(f.send(topic, "k" + keys.size(), 20));
            return members.stream().allMatch(member -> member.size() > 0);
        });
        all.awaitKeys(keys, ARRIVAL_MS_MAX);
        Thread.sleep(2 * INVISIBLE_MS);
        all.requireExactly(keys);
        f.awaitNoLag(group, topic);
        return keys.size() + " messages, each once";
    }

    private static String tags(Fixture f) throws Exception {
        String topic = f.topic(2);
        Inbox inbox = new Inbox();
        consume(f, popGroup(f, topic, 16), topic, "A || C", inbox, message -> true);
        for (String tag : List.of("A", "B", "C", "D")) {
            f.send(message(topic, tag, tag));
        }
        inbox.awaitExactly(List.of("A", "C"), ARRIVAL_MS_MAX);
        return "only the subscribed tags";
    }

    /** Sends one message, waits for its second delivery, and returns the time between the two. */
    private static long secondDelivery(Fixture f, Work work) throws Exception {
        String topic = f.topic(1);
        Inbox inbox = new Inbox();
        consume(f, popGroup(f, topic, 16), topic, "*", inbox, work);
        String id = f.send(message(topic, "", "k")).getMsgId();
        require(inbox.await(2 * ARRIVAL_MS_MAX, () -> inbox.size() >= 2), "%d deliveries instead of 2", inbox.size());
        MessageExt again = inbox.deliveries().get(1).message();
        require(again.getReconsumeTimes() == 1 && again.getTopic().equals(topic) && again.getMsgId().equals(id), "the second delivery is %s", again);
        return inbox.deliveries().get(1).atMs() - inbox.deliveries().get(0).atMs();
    }

    private static String invisibleTime(Fixture f) throws Exception {
        long ms = secondDelivery(f, message -> {
            Thread.sleep(message.getReconsumeTimes() == 0 ? 2 * ARRIVAL_MS_MAX : 0);
            return true;
        });
        require(ms > INVISIBLE_MS / 2, "again after %d ms", ms);
        return "again after " + ms + " ms";
    }

    private static String retry(Fixture f) throws Exception {
        long ms = secondDelivery(f, message -> message.getReconsumeTimes() > 0);
        require(ms > 9_000, "again after %d ms", ms);
        return "again after " + ms + " ms";
    }

    private static String deadLetter(Fixture f) throws Exception {
        String topic = f.topic(1);
        String group = popGroup(f, topic, 0);
        Inbox inbox = new Inbox();
        consume(f, group, topic, "*", inbox, message -> false);
        f.send(message(topic, "", "k"));
        String deadLetters = "%DLQ%" + group;
        Fixture.await(ARRIVAL_MS_MAX, "a dead letter", () -> f.suite().admin().fetchAllTopicList().getTopicList().contains(deadLetters)
                && f.suite().admin().maxOffset(f.queue(deadLetters, 0)) == 1);
        inbox.requireExactly(List.of("k"));
        return "one delivery, one dead letter";
    }

    private static String recall(Fixture f) throws Exception {
        String topic = f.topic(1);
        Inbox inbox = new Inbox();
        f.collect(f.group(), topic, "*", inbox);
        List<Object> handles = new ArrayList<>();
        for (String key : List.of("recalled", "kept")) {
            Message message = message(topic, "", key);
            DelayCases.set(message, "setDelayTimeMs", 8_000);
            handles.add(call(f.send(message), "getRecallHandle"));
        }
        call(f.suite().producer(), "recallMessage", topic, handles.get(0));
        inbox.awaitExactly(List.of("kept"), ARRIVAL_MS_MAX);
        try {
            call(f.suite().producer(), "recallMessage", topic, handles.get(1));
        } catch (Exception refused) {
            return "the recalled message is not delivered, and a late recall is refused";
        }
        throw new CaseFailure("the recall of a delivered message has succeeded");
    }

    /** Sends before, during and after the fault. @return the keys of the acknowledged messages */
    private static List<String> sendDuringFault(Fixture f, String topic) throws Exception {
        List<String> acknowledged = f.send(topic, "before", MESSAGES);
        FutureTask<Void> fault = new FutureTask<>(() -> {
            f.suite().leaderKill().await();
            return null;
        });
        new Thread(fault).start();
        for (int i = 0, after = 0; after < MESSAGES; i++) {
            try {
                f.send(message(topic, "", "k-" + i));
                acknowledged.add("k-" + i);
                after += fault.isDone() ? 1 : 0;
            } catch (MQClientException | MQBrokerException | RemotingException unknownOutcome) {
                // The message need not arrive.
            }
            Thread.sleep(10);
        }
        fault.get();
        return acknowledged;
    }

    private static String failover(Fixture f) throws Exception {
        String topic = f.topic(4);
        String group = popGroup(f, topic, 16);
        Inbox inbox = new Inbox();
        for (int member = 0; member < 2; member++) {
            consume(f, group, topic, "*", inbox, message -> {
                Thread.sleep(50);
                return true;
            });
        }
        inbox.awaitKeys(f.send(topic, "first", 1), ARRIVAL_MS_MAX);
        List<String> acknowledged = sendDuringFault(f, topic);
        inbox.awaitKeys(acknowledged, FailoverCases.FAILOVER_MS_MAX);
        f.awaitNoLag(group, topic);
        return acknowledged.size() + " acknowledged, all received, " + inbox.duplicates() + " duplicates";
    }
}
