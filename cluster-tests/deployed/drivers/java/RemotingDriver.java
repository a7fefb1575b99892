import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.List;
import java.util.Map;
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
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import raftmq.failover.Security;

/** The driver of Java's remoting client. */
final class RemotingDriver extends Driver implements TransactionListener {
    /** The first query for a route has to load the classes for TLS, which takes seconds on a busy machine. */
    private static final int QUERY_TIMEOUT_MS = 15_000;

    private TransactionMQProducer producer;

    public static void main(String[] arguments) {
        Security.configureTls();
        new RemotingDriver().run(arguments[0]);
    }

    @Override
    AutoCloseable startProducer(Settings settings) throws Exception {
        producer = new TransactionMQProducer(settings.group, Security.signer());
        producer.setNamesrvAddr(settings.address);
        producer.setMqClientApiTimeout(QUERY_TIMEOUT_MS);
        producer.setTransactionListener(this);
        producer.start();
        return producer::shutdown;
    }

    @Override
    AutoCloseable startConsumer(Settings settings) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(settings.group, Security.signer());
        consumer.setNamesrvAddr(settings.address);
        consumer.setMqClientApiTimeout(QUERY_TIMEOUT_MS);
        consumer.setInstanceName(settings.instance);
        consumer.setConsumeThreadMin(LISTENER_THREADS);
        if (settings.fromFirst) {
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        }
        for (Map.Entry<String, String> filter : settings.filters.entrySet()) {
            consumer.subscribe(filter.getKey(), filter.getValue());
        }
        if (settings.orderly) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                    consume(messages) ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.setMaxReconsumeTimes(settings.retries);
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                    consume(messages) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.start();
        return consumer::shutdown;
    }

    /** By default, the list has exactly one message. */
    private boolean consume(List<MessageExt> messages) {
        return ask("delivery", messages.get(0).getBody());
    }

    @Override
    void send(Request request) throws Exception {
        Message message = new Message(request.topic, request.tag, request.name, request.name.getBytes(UTF_8));
        if (request.deliverAtMs != 0) {
            message.setDeliverTimeMs(request.deliverAtMs);
        }
        SendResult result;
        if (request.messageGroup != null) {
            result = producer.send(message, (queues, unused, argument) -> queueOf(queues, request.shard), null);
        } else if (request.transaction != null) {
            result = producer.sendMessageInTransaction(message, request.transaction);
        } else {
            result = producer.send(message);
        }
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IOException(result.toString());
        }
    }

    private static MessageQueue queueOf(List<MessageQueue> queues, int shard) {
        return queues.stream().sorted().toList().get(shard % queues.size());
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object end) {
        return end.equals("open") ? LocalTransactionState.UNKNOW : stateOf(end.equals("commit"));
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return stateOf(ask("check", message.getBody()));
    }

    private static LocalTransactionState stateOf(boolean commits) {
        return commits ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }
}
