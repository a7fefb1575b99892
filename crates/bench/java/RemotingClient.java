import java.nio.ByteBuffer;
import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** RocketMQ's remoting client with a push consumer. The address is that of a name server. */
final class RemotingClient implements Client {
    private final DefaultMQProducer producer = new DefaultMQProducer("load");
    private final DefaultMQPushConsumer consumer = new DefaultMQPushConsumer();
    private String topic;

    @Override
    public void connect(String address, String topic, Consumer<ByteBuffer> listener) throws Exception {
        this.topic = topic;
        // Clients with the same instance name would share their name servers.
        producer.setInstanceName(address);
        consumer.setInstanceName(address);
        producer.setNamesrvAddr(address);
        producer.start();
        consumer.setNamesrvAddr(address);
        consumer.setConsumerGroup(topic + "-readers");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // The listener gets a whole pull at once, as Kafka's consumer gets a whole poll.
        consumer.setConsumeMessageBatchMaxSize(consumer.getPullBatchSize());
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> listener.accept(ByteBuffer.wrap(message.getBody())));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    @Override
    public void send(byte[] body) throws Exception {
        Exception failure = failureOf(producer.send(new Message(topic, body)));
        if (failure != null) {
            throw failure;
        }
    }

    @Override
    public void sendAsync(byte[] body, Consumer<Throwable> callback) throws Exception {
        producer.send(new Message(topic, body), new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                callback.accept(failureOf(result));
            }

            @Override
            public void onException(Throwable failure) {
                callback.accept(failure);
            }
        });
    }

    /** The library reports a missing replica in the status, without an exception. */
    private static Exception failureOf(SendResult result) {
        SendStatus status = result.getSendStatus();
        return status == SendStatus.SEND_OK ? null : new IllegalStateException(status.name());
    }

    @Override
    public void close() {
        consumer.shutdown();
        producer.shutdown();
    }
}
