package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Sends ten orders, which the broker divides between a consumer group and its lane. */
public final class Canary {
    public static void main(String[] args) throws Exception {
        startConsumer("booking");
        startConsumer("booking-canary");

        DefaultMQProducer producer = new DefaultMQProducer("shop");
        Clients.start(producer);
        for (int number = 1; number <= 10; number++) {
            Message message = new Message("Tickets", "a ticket".getBytes(UTF_8));
            // The key decides whether the lane gets the message.
            message.setKeys("order-" + number);
            producer.send(message);
        }
    }

    private static void startConsumer(String consumerGroup) throws MQClientException {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(consumerGroup);
        consumer.subscribe("Tickets", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                System.out.println(message.getKeys() + " goes to " + consumerGroup);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        Clients.start(consumer);
    }
}
