package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.junit.jupiter.api.Test;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;

/** A test with the client of the artifact rocketmq-client. */
@Testcontainers
class RemotingClientTest {
    @Container
    private final RaftMqContainer raftmq = new RaftMqContainer().withTopics("Orders");

    @Test
    void consumerReceivesTheOrder() throws Exception {
        var received = new LinkedBlockingQueue<String>();
        var consumer = new DefaultMQPushConsumer("billing");
        consumer.setNamesrvAddr(raftmq.getNamesrvAddr());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe("Orders", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> received.add(new String(message.getBody(), UTF_8)));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        var producer = new DefaultMQProducer("shop");
        producer.setNamesrvAddr(raftmq.getNamesrvAddr());
        try {
            consumer.start();
            producer.start();
            producer.send(new Message("Orders", "two coffees".getBytes(UTF_8)));
            assertEquals("two coffees", received.poll(60, TimeUnit.SECONDS));
        } finally {
            producer.shutdown();
            consumer.shutdown();
        }
    }
}
