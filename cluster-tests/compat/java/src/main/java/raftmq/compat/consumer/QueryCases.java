package raftmq.compat.consumer;

import static raftmq.compat.consumer.CaseFailure.require;
import static raftmq.compat.consumer.Fixture.ARRIVAL_MS_MAX;
import static raftmq.compat.consumer.Fixture.message;

import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** Cases for queries: messages by their keys and by their ids. */
final class QueryCases {
    private static final int MESSAGES = 10;

    private QueryCases() {}

    static void addTo(Map<String, Case> cases) {
        cases.put("queries/key", QueryCases::byKey);
        cases.put("queries/id", QueryCases::byId);
    }

    private static List<String> keys(DefaultMQAdminExt admin, String topic, String key, int max, long begin, long end)
        throws Exception {
        try {
            return admin.queryMessage(topic, key, max, begin, end).getMessageList().stream().map(MessageExt::getKeys)
                .sorted().collect(Collectors.toList());
        } catch (MQClientException e) {
            // The client throws this exception if there are no such messages.
            return List.of();
        }
    }

    private static String byKey(Fixture f) throws Exception {
        String topic = f.topic(4);
        DefaultMQAdminExt admin = f.suite().admin();
        for (int i = 0; i < MESSAGES; i++) {
            f.send(message(topic, "", "order-" + i + " all"));
        }
        // The index of the Java broker is updated a moment later.
        Fixture.await(ARRIVAL_MS_MAX, "all messages by the key they share", () -> {
            return keys(admin, topic, "all", 64, 0, Long.MAX_VALUE).size() == MESSAGES;
        });
        List<String> one = keys(admin, topic, "order-7", 64, 0, Long.MAX_VALUE);
        require(one.equals(List.of("order-7 all")), "the query for order-7 returned %s", one);
        require(keys(admin, topic, "order-77", 64, 0, Long.MAX_VALUE).isEmpty(), "a query for an unused key returned messages");
        long later = System.currentTimeMillis() + 3_600_000;
        require(keys(admin, topic, "all", 64, later, Long.MAX_VALUE).isEmpty(), "a query for a later time returned messages");
        return MESSAGES + " messages by their common key, one by its own key, none for a later time";
    }

    private static String byId(Fixture f) throws Exception {
        String topic = f.topic(1);
        DefaultMQAdminExt admin = f.suite().admin();
        SendResult sent = f.send(message(topic, "", "k"));
        for (String id : List.of(sent.getOffsetMsgId(), sent.getMsgId())) {
            Fixture.await(ARRIVAL_MS_MAX, "the message by " + id, () -> {
                MessageExt found = admin.viewMessage(topic, id);
                return found.getKeys().equals("k") && found.getQueueOffset() == sent.getQueueOffset();
            });
        }
        return "found by the producer's id and by the broker's id";
    }
}
