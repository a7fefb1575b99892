import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import raftmq.failover.Security;

/** The traffic of the remoting client, with its default timeouts and retries. The argument names the name servers. */
final class RemotingTraffic extends Traffic implements TransactionListener {
    private final String nameServers;

    private RemotingTraffic(String nameServers) throws IOException {
        super("remoting");
        this.nameServers = nameServers;
    }

    public static void main(String[] arguments) throws IOException {
        Security.configureTls();
        new RemotingTraffic(arguments[0]).run();
    }

    @Override
    void startConsumer(String group, String topic) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, Security.signer());
        consumer.setNamesrvAddr(nameServers);
        consumer.setConsumeThreadMin(CONSUMER_THREADS);
        consumer.subscribe(topic, "*");
        // Each list has exactly one message.
        if (topic.equals(KEYED_TOPIC)) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                consume(group, messages.get(0));
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.setMaxReconsumeTimes(1);
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> consume(group, messages.get(0))
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS
                    : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.start();
    }

    private boolean consume(String group, MessageExt message) {
        return consume(group, new String(message.getBody(), UTF_8), message.getBrokerName() + "/" + message.getQueueId());
    }

    @Override
    Sender startProducer() throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer("shop", Security.signer());
        producer.setNamesrvAddr(nameServers);
        producer.setTransactionListener(this);
        producer.start();
        return body -> {
            Message message = new Message(body.isKeyed() ? KEYED_TOPIC : MIXED_TOPIC, body.bytes());
            if (body.kind() == Kind.DELAYED) {
                message.setDeliverTimeMs(body.dueMs());
            }
            SendResult result = body.isKeyed() ? producer.send(message, new SelectMessageQueueByHash(), body.key())
                    : body.isTransactional() ? producer.sendMessageInTransaction(message, null)
                    : producer.send(message);
            if (result.getSendStatus() != SendStatus.SEND_OK) {
                throw new IOException(result.toString());
            }
            return result.getMsgId();
        };
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object unused) {
        return bodyOf(message).awaitsCheck() ? LocalTransactionState.UNKNOW : decide(message);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return decide(message);
    }

    private static LocalTransactionState decide(Message message) {
        return bodyOf(message).kind() == Kind.COMMITTED ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    private static Body bodyOf(Message message) {
        return Body.parse(new String(message.getBody(), UTF_8));
    }
}
