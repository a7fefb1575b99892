package raftmq.failover;

import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * The further senders and the second consumer that FAILOVER_ALL_KINDS turns on. Each {@code keyed} sender keeps to the queue that
 * its name selects. {@code delayed} messages take 10 s, and every tenth {@code transaction} is decided only when a broker asks. The
 * second consumer fails each delayed message once, and prints {@code copied KEY} for each message that it accepts.
 */
final class AllKinds {
    private static final int KEYED_SENDERS = 4;
    private static final int DELAY_LEVEL = 3;

    private AllKinds() {
    }

    static void start(String nameServers, String topic, DefaultMQProducer producer) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(topic + "-retrying");
        consumer.setNamesrvAddr(nameServers);
        // The sends begin while the consumer still chooses its first offsets.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            String key = new String(messages.get(0).getBody());
            if (key.startsWith("delayed") && messages.get(0).getReconsumeTimes() == 0) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            System.out.println("copied " + key);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        TransactionMQProducer transactions = new TransactionMQProducer(topic + "-transactions");
        transactions.setNamesrvAddr(nameServers);
        transactions.setTransactionListener(new Committer());
        transactions.start();
        for (int i = 0; i < KEYED_SENDERS; i++) {
            int hash = 1000 + 3 * i;
            Failover.keepSending("keyed-" + i, key -> Failover.send(key, () -> producer.send(Failover.message(topic, key),
                    (queues, message, argument) -> queues.get(hash % queues.size()), null)));
        }
        Failover.keepSending("delayed-0", key -> {
            Message message = Failover.message(topic, key);
            message.setDelayTimeLevel(DELAY_LEVEL);
            Failover.send(key, () -> producer.send(message));
        });
        Failover.keepSending("transaction-0",
                key -> Failover.send(key, () -> transactions.sendMessageInTransaction(Failover.message(topic, key), null)));
    }

    private static final class Committer implements TransactionListener {
        private final AtomicInteger count = new AtomicInteger();

        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return count.incrementAndGet() % 10 == 0 ? LocalTransactionState.UNKNOW : LocalTransactionState.COMMIT_MESSAGE;
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            return LocalTransactionState.COMMIT_MESSAGE;
        }
    }
}
