package raftmq.compat.grpc;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.OutputStream;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * The application of compat/failover/ for gRPC, with the same variables and events. Four threads send
 * synchronously, and a push consumer receives. The arguments are the endpoints and the topic.
 */
public final class Failover {
    private static final int THREADS = 4;
    private static final long PAUSE_MS =
            Long.parseLong(System.getenv().getOrDefault("FAILOVER_PAUSE_MS", "5"));
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    private static volatile boolean sending = true;

    public static void main(String[] arguments) throws Exception {
        ClientConfiguration configuration = configure(arguments[0]);
        String topic = arguments[1];
        PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration)
                .setConsumerGroup(topic + "-consumer")
                .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
                .setMessageListener(Failover::receive).build();
        Producer producer =
                PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic).build();
        for (int i = 0; i < THREADS; i++) {
            String sender = "sync-" + i;
            new Thread(() -> keepSending(producer, topic, sender), sender).start();
        }
        System.in.transferTo(OutputStream.nullOutputStream());
        sending = false;
        Thread.currentThread().join();
    }

    private static ClientConfiguration configure(String endpoints) {
        ClientConfigurationBuilder builder = ClientConfiguration.newBuilder().setEndpoints(endpoints);
        String token = System.getenv("RAFTMQ_CLIENT_TOKEN");
        if (token != null) {
            String[] parts = token.split(":", 2);
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(parts[0], parts[1]));
        }
        return builder.build();
    }

    private static ConsumeResult receive(MessageView message) {
        System.out.printf("received %s %s %d%n", UTF_8.decode(message.getBody()), message.getMessageId(),
                System.currentTimeMillis());
        return ConsumeResult.SUCCESS;
    }

    private static void keepSending(Producer producer, String topic, String sender) {
        for (int i = 0; sending; i++) {
            send(producer, topic, sender + "-" + i);
            try {
                Thread.sleep(PAUSE_MS);
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    private static void send(Producer producer, String topic, String key) {
        long start = System.currentTimeMillis();
        try {
            producer.send(PROVIDER.newMessageBuilder().setTopic(topic).setBody(key.getBytes(UTF_8)).build());
            System.out.printf("sent %s %d %d%n", key, start, System.currentTimeMillis());
        } catch (Exception e) {
            String failure = e.toString().replace('\n', ' ');
            System.out.printf("failed %s %d %d %s%n", key, start, System.currentTimeMillis(), failure);
        }
    }
}
