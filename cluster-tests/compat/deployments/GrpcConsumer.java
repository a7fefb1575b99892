import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.toMap;

import java.io.IOException;
import java.util.Arrays;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;

/** A consumer of scripts/check/deployments, which describes the arguments and the output. */
final class GrpcConsumer {
    public static void main(String[] arguments) throws Exception {
        String group = arguments[1];
        FilterExpression filter = new FilterExpression(arguments[2]);
        PushConsumer consumer = ClientServiceProvider.loadService().newPushConsumerBuilder()
                .setClientConfiguration(ClientConfiguration.newBuilder().setEndpoints(arguments[0]).build())
                .setConsumerGroup(group)
                .setSubscriptionExpressions(Arrays.stream(arguments[3].split(",")).collect(toMap(topic -> topic, topic -> filter)))
                .setMessageListener(message -> {
                    String body = UTF_8.decode(message.getBody()).toString();
                    System.out.println("got " + System.currentTimeMillis() + " " + body);
                    return group.endsWith("-canary") && body.endsWith("7") ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
                })
                .build();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            try {
                consumer.close();
            } catch (IOException error) {
                error.printStackTrace();
            }
        }));
        System.out.println("started " + System.currentTimeMillis());
    }
}
