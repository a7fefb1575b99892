package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Plays a rolling deployment that adds the tag refund to a filter, and sends refunds while both versions run. */
public final class Deploy {
    private static final long STEP_MS = 3000;

    public static void main(String[] args) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("shop");
        Clients.start(producer);

        // snippet: deploy
        DefaultMQPushConsumer oldVersion = startVersion(1, "paid");
        startVersion(2, "paid || refund");
        Thread.sleep(STEP_MS);

        // Each of the four queues gets one refund, and version 1 reads two of these queues.
        for (int number = 1; number <= 4; number++) {
            producer.send(new Message("Sales", "refund", "order-" + number, "a refund".getBytes(UTF_8)));
        }
        Thread.sleep(STEP_MS);

        System.out.println("Version 1 stops");
        oldVersion.shutdown();
        // end: deploy
    }

    private static DefaultMQPushConsumer startVersion(int version, String filter) throws MQClientException {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("ledger");
        consumer.subscribe("Sales", filter);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                System.out.println("Version " + version + " received " + message.getKeys() + ": " + Clients.text(message));
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        Clients.start(consumer);
        System.out.println("Version " + version + " subscribes to " + filter);
        return consumer;
    }
}
