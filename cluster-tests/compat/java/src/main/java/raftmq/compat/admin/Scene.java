package raftmq.compat.admin;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** The test data of the commands: the same messages and groups on every broker. */
final class Scene implements AutoCloseable {
    static final String TOPIC = "SceneTopic";
    /** A group whose consumer runs during the commands. */
    static final String GROUP = "SceneGroup";
    /** A group whose consumer has stopped. */
    static final String GONE = "SceneGone";
    static final String PRODUCERS = "SceneProducers";
    private static final int QUEUES = 4;
    private static final int MESSAGES = 20;
    private static final long ARRIVAL_MS_MAX = 60_000;

    private final String nameServers;
    private final Map<String, String> values = new HashMap<>();
    private final DefaultMQProducer producer;
    private final DefaultMQPushConsumer consumer;

    Scene(String nameServers) throws Exception {
        this.nameServers = nameServers;
        String cluster = prepare();
        producer = new DefaultMQProducer(PRODUCERS, true, null);
        producer.setNamesrvAddr(nameServers);
        producer.setInstanceName("producer");
        producer.start();
        long begin = System.currentTimeMillis();
        for (int n = 0; n < MESSAGES; n++) {
            Message message = new Message(TOPIC, n % 2 == 0 ? "TagA" : "TagB", "key-" + n + " all",
                ("body " + n).getBytes(StandardCharsets.UTF_8));
            SendResult sent = producer.send(message, (queues, own, at) -> queue(queues, (Integer) at), n % QUEUES);
            if (n == 5) {
                values.put("OFFSETID", sent.getOffsetMsgId());
                values.put("MSGID", sent.getMsgId());
            }
        }
        DefaultMQPushConsumer gone = consume(GONE);
        // Its last listeners have to return before it commits.
        gone.setAwaitTerminationMillisWhenShutdown(ARRIVAL_MS_MAX);
        gone.shutdown();
        consumer = consume(GROUP);
        values.put("TOPIC", TOPIC);
        values.put("GROUP", GROUP);
        values.put("GONE", GONE);
        values.put("PRODUCERS", PRODUCERS);
        values.put("CLUSTER", cluster);
        values.put("BEGIN", Long.toString(begin - 1000));
        values.put("END", Long.toString(System.currentTimeMillis() + 3_600_000));
        values.put("CLIENT", consumer.buildMQClientId());
        // Offsets are committed, traces are sent and statistics are sampled within this time.
        Thread.sleep(25_000);
    }

    Map<String, String> values() {
        return values;
    }

    private static MessageQueue queue(List<MessageQueue> queues, int id) {
        return queues.stream().filter(queue -> queue.getQueueId() == id).findFirst().orElseThrow();
    }

    /** Creates the topic and returns the name of the cluster. */
    private String prepare() throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt();
        admin.setNamesrvAddr(nameServers);
        admin.setInstanceName("scene");
        admin.start();
        try {
            var info = admin.examineBrokerClusterInfo();
            String cluster = info.getClusterAddrTable().keySet().iterator().next();
            var broker = info.getBrokerAddrTable().values().iterator().next();
            values.put("BROKERNAME", broker.getBrokerName());
            values.put("BROKER", broker.getBrokerAddrs().get(0L));
            var topic = new org.apache.rocketmq.common.TopicConfig(TOPIC);
            topic.setReadQueueNums(QUEUES);
            topic.setWriteQueueNums(QUEUES);
            admin.createAndUpdateTopicConfig(broker.getBrokerAddrs().get(0L), topic);
            long until = System.currentTimeMillis() + ARRIVAL_MS_MAX;
            while (true) {
                try {
                    admin.examineTopicRouteInfo(TOPIC);
                    return cluster;
                } catch (Exception notYet) {
                    if (System.currentTimeMillis() > until) {
                        throw notYet;
                    }
                    Thread.sleep(100);
                }
            }
        } finally {
            admin.shutdown();
        }
    }

    /** Starts a consumer and waits until it has consumed all messages. */
    private DefaultMQPushConsumer consume(String group) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, true, null);
        consumer.setNamesrvAddr(nameServers);
        consumer.setInstanceName(group);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(TOPIC, "*");
        AtomicInteger consumed = new AtomicInteger();
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            consumed.addAndGet(messages.size());
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        long until = System.currentTimeMillis() + ARRIVAL_MS_MAX;
        while (consumed.get() < MESSAGES) {
            if (System.currentTimeMillis() > until) {
                throw new IllegalStateException(group + " has consumed " + consumed + " of " + MESSAGES);
            }
            Thread.sleep(50);
        }
        return consumer;
    }

    @Override
    public void close() {
        consumer.shutdown();
        producer.shutdown();
    }
}
