import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** The driver of Java's gRPC client. */
final class GrpcDriver extends Driver {
    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private Producer producer;

    public static void main(String[] arguments) {
        new GrpcDriver().run(arguments[0]);
    }

    @Override
    AutoCloseable startProducer(Settings settings) throws ClientException {
        producer = provider.newProducerBuilder()
                .setClientConfiguration(configurationOf(settings))
                .setTopics(settings.topics.toArray(String[]::new))
                .setTransactionChecker(message ->
                        ask("check", bodyOf(message)) ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK)
                .build();
        return producer;
    }

    @Override
    AutoCloseable startConsumer(Settings settings) throws ClientException {
        Map<String, FilterExpression> filters = new HashMap<>();
        settings.filters.forEach((topic, tags) -> filters.put(topic, new FilterExpression(tags)));
        return provider.newPushConsumerBuilder()
                .setClientConfiguration(configurationOf(settings))
                .setConsumerGroup(settings.group)
                .setConsumptionThreadCount(LISTENER_THREADS)
                .setSubscriptionExpressions(filters)
                .setMessageListener(message -> ask("delivery", bodyOf(message)) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE)
                .build();
    }

    @Override
    void send(Request request) throws ClientException {
        MessageBuilder message = provider.newMessageBuilder()
                .setTopic(request.topic)
                .setTag(request.tag)
                .setKeys(request.name)
                .setBody(request.name.getBytes(UTF_8));
        if (request.messageGroup != null) {
            message.setMessageGroup(request.messageGroup);
        }
        if (request.deliverAtMs != 0) {
            message.setDeliveryTimestamp(request.deliverAtMs);
        }
        if (request.transaction == null) {
            producer.send(message.build());
            return;
        }
        Transaction transaction = producer.beginTransaction();
        producer.send(message.build(), transaction);
        if (request.transaction.equals("commit")) {
            transaction.commit();
        } else if (request.transaction.equals("rollback")) {
            transaction.rollback();
        }
    }

    private static ClientConfiguration configurationOf(Settings settings) {
        String[] token = System.getenv("RAFTMQ_CLIENT_TOKEN").split(":", 2);
        return ClientConfiguration.newBuilder()
                .setEndpoints(settings.address)
                .setCredentialProvider(new StaticSessionCredentialsProvider(token[0], token[1]))
                .enableSsl(true)
                .build();
    }

    private static byte[] bodyOf(MessageView message) {
        ByteBuffer buffer = message.getBody();
        byte[] body = new byte[buffer.remaining()];
        buffer.get(body);
        return body;
    }
}
