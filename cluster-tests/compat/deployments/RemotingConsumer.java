import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;

/** A consumer of scripts/check/deployments, which describes the arguments and the output. */
final class RemotingConsumer {
    public static void main(String[] arguments) throws Exception {
        String group = arguments[1];
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(arguments[0]);
        consumer.setAwaitTerminationMillisWhenShutdown(10_000);
        for (String topic : arguments[3].split(",")) {
            consumer.subscribe(topic, arguments[2]);
        }
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            // Each list has exactly one message.
            String body = new String(messages.get(0).getBody(), UTF_8);
            System.out.println("got " + System.currentTimeMillis() + " " + body);
            return group.endsWith("-canary") && body.endsWith("7")
                    ? ConsumeConcurrentlyStatus.RECONSUME_LATER
                    : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        // start skips its heartbeat if another thread is about to send one, so the broker may not know the filter yet.
        while (!consumer.getDefaultMQPushConsumerImpl().getmQClientFactory().sendHeartbeatToAllBrokerWithLock()) {
            Thread.sleep(10);
        }
        Runtime.getRuntime().addShutdownHook(new Thread(consumer::shutdown));
        System.out.println("started " + System.currentTimeMillis());
    }
}
