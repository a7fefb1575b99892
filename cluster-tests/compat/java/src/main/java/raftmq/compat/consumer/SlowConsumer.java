package raftmq.compat.consumer;

import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Consumes a backlog with a push consumer that is slow on one message in a thousand, for scripts/bench/run pop.
 *
 * <p>Arguments: name server addresses, topic, measured seconds, then runs such as POP:2000, with the mode and the time of a slow
 * message in ms. It prints each run with its messages a second.
 */
public final class SlowConsumer {
    private static final int THREADS = 64;
    private static final int SLOW_ONE_IN = 1000;

    private SlowConsumer() {}

    public static void main(String[] args) throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt();
        admin.setNamesrvAddr(args[0]);
        admin.start();
        String broker = admin.examineTopicRouteInfo(args[1]).getBrokerDatas().get(0).selectBrokerAddr();
        for (int i = 3; i < args.length; i++) {
            String[] run = args[i].split(":");
            String group = "slow-" + i;
            PopCases.setMode(admin, broker, group, args[1], run[0]);
            System.out.printf("run %s %d%n", args[i], measure(args, group, Long.parseLong(run[1])));
        }
        System.exit(0);
    }

    private static long measure(String[] args, String group, long slowMs) throws Exception {
        AtomicLong consumed = new AtomicLong();
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(args[0]);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMax(THREADS);
        consumer.setConsumeThreadMin(THREADS);
        PopCases.call(consumer, "setClientRebalance", false);
        consumer.subscribe(args[1], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            try {
                Thread.sleep(messages.get(0).getQueueOffset() % SLOW_ONE_IN == 0 ? slowMs : 0);
            } catch (InterruptedException e) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            consumed.incrementAndGet();
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Fixture.await(Fixture.ARRIVAL_MS_MAX, "the first message", () -> consumed.get() > 0);
        // The measurement begins when the first slow messages have ended.
        Thread.sleep(slowMs + 1000);
        long before = consumed.get();
        long seconds = Long.parseLong(args[2]);
        Thread.sleep(1000 * seconds);
        long rate = (consumed.get() - before) / seconds;
        consumer.shutdown();
        return rate;
    }
}
