import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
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

/** The traffic of the gRPC client, with its default timeouts and retries. The argument names the endpoints. */
final class GrpcTraffic extends Traffic {
    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final ClientConfiguration configuration;

    private GrpcTraffic(String endpoints) throws IOException {
        super("grpc");
        String[] token = System.getenv("RAFTMQ_CLIENT_TOKEN").split(":", 2);
        configuration = ClientConfiguration.newBuilder()
                .setEndpoints(endpoints)
                .setCredentialProvider(new StaticSessionCredentialsProvider(token[0], token[1]))
                .enableSsl(true)
                .build();
    }

    public static void main(String[] arguments) throws IOException {
        new GrpcTraffic(arguments[0]).run();
    }

    @Override
    void startConsumer(String group, String topic) throws ClientException {
        provider.newPushConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup(group)
                .setConsumptionThreadCount(CONSUMER_THREADS)
                .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
                .setMessageListener(message -> consume(group, textOf(message), "-") ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE)
                .build();
    }

    @Override
    Sender startProducer() throws ClientException {
        Producer producer = provider.newProducerBuilder()
                .setClientConfiguration(configuration)
                .setTopics(KEYED_TOPIC, MIXED_TOPIC)
                .setTransactionChecker(message -> Body.parse(textOf(message)).kind() == Kind.COMMITTED
                        ? TransactionResolution.COMMIT
                        : TransactionResolution.ROLLBACK)
                .build();
        return body -> send(producer, body);
    }

    private String send(Producer producer, Body body) throws ClientException {
        MessageBuilder message = provider.newMessageBuilder().setTopic(MIXED_TOPIC).setBody(body.bytes());
        if (body.isKeyed()) {
            message.setTopic(KEYED_TOPIC).setMessageGroup(body.key());
        } else if (body.kind() == Kind.DELAYED) {
            message.setDeliveryTimestamp(body.dueMs());
        }
        if (!body.isTransactional()) {
            return producer.send(message.build()).getMessageId().toString();
        }
        Transaction transaction = producer.beginTransaction();
        String id = producer.send(message.build(), transaction).getMessageId().toString();
        try {
            if (!body.awaitsCheck() && body.kind() == Kind.COMMITTED) {
                transaction.commit();
            } else if (!body.awaitsCheck()) {
                transaction.rollback();
            }
        } catch (ClientException | RuntimeException error) {
            // The message is stored, so the broker has to ask for the decision.
            error.printStackTrace();
        }
        return id;
    }

    private static String textOf(MessageView message) {
        return UTF_8.decode(message.getBody()).toString();
    }
}
