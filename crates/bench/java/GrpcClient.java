import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;

/** RocketMQ's gRPC client with push consumers. Like the other clients, it runs without TLS. */
final class GrpcClient implements Client {
    /** A consumer receives at most 32 messages in a round trip, so one cannot keep up with 64 senders. */
    private static final int CONSUMERS = 4;

    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final List<PushConsumer> consumers = new ArrayList<>();
    private Producer producer;
    private String topic;

    @Override
    public void connect(String address, String topic, Consumer<ByteBuffer> listener) throws Exception {
        this.topic = topic;
        var settings = ClientConfiguration.newBuilder().setEndpoints(address).enableSsl(false).build();
        var builder = provider.newPushConsumerBuilder().setClientConfiguration(settings)
                .setConsumerGroup(topic + "-readers")
                .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
                .setMessageListener(message -> {
                    listener.accept(message.getBody());
                    return ConsumeResult.SUCCESS;
                });
        while (consumers.size() < CONSUMERS) {
            consumers.add(builder.build());
        }
        producer = provider.newProducerBuilder().setClientConfiguration(settings).setTopics(topic).build();
    }

    @Override
    public void send(byte[] body) throws Exception {
        producer.send(messageOf(body));
    }

    @Override
    public void sendAsync(byte[] body, Consumer<Throwable> callback) {
        producer.sendAsync(messageOf(body)).whenComplete((receipt, failure) -> callback.accept(failure));
    }

    private Message messageOf(byte[] body) {
        return provider.newMessageBuilder().setTopic(topic).setBody(body).build();
    }

    @Override
    public void close() throws IOException {
        producer.close();
        // A consumer waits for its held receive, which ends when the servers stop.
        consumers.forEach(consumer -> new Thread(() -> {
            try {
                consumer.close();
            } catch (IOException failure) {
                failure.printStackTrace();
            }
        }).start());
    }
}
