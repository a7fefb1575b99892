package example;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.junit.jupiter.api.Test;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;

/** A test with the client of the artifact rocketmq-client-java. */
@Testcontainers
class GrpcClientTest {
    private static final Duration TIMEOUT = Duration.ofSeconds(20);

    @Container
    private final RaftMqContainer raftmq =
        new RaftMqContainer().withTopics("Payments:4:fifo").withGroups("ledger:fifo");

    @Test
    void consumerReceivesThePayment() throws Exception {
        var provider = ClientServiceProvider.loadService();
        var configuration = ClientConfiguration.newBuilder()
            .setEndpoints(raftmq.getGrpcEndpoints())
            .setRequestTimeout(TIMEOUT)
            .build();
        try (
            var producer = provider.newProducerBuilder().setClientConfiguration(configuration).build();
            var consumer = provider.newSimpleConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup("ledger")
                .setSubscriptionExpressions(Map.of("Payments", FilterExpression.SUB_ALL))
                .setAwaitDuration(TIMEOUT)
                .build()
        ) {
            producer.send(provider.newMessageBuilder()
                .setTopic("Payments")
                .setMessageGroup("account-7")
                .setBody("5 euros".getBytes(UTF_8))
                .build());
            var messages = consumer.receive(16, TIMEOUT);
            assertEquals(1, messages.size());
            assertEquals("5 euros", UTF_8.decode(messages.get(0).getBody()).toString());
            consumer.ack(messages.get(0));
        }
    }
}
