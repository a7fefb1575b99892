import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import raftmq.failover.Security;

/**
 * The cases of scripts/compat/secure-clients for the Java clients. Arguments: name servers, a prefix, and the cases, which run at the same
 * time. A case uses the existing topic PREFIX-CASE and groups of the same name, and prints "ok CASE" or "failed CASE REASON".
 * Credentials and TLS come from the environment, see {@link Security}.
 */
public final class Cases {
    private static final int MESSAGES = 16;
    private static final int ROUTE_TRIES = 3;
    private static final int TIMEOUT_MS = 20_000;
    /** A consumer may need a route refresh (30 s) and a rebalance (20 s) to find its retry topic. */
    private static final long WAIT_MS = 90_000;
    /** Consumers subscribe to this tag, which the message that created the topic does not have. */
    private static final String TAG = "case";

    private final String nameServers;
    private final String topic;
    private final List<String> received = new CopyOnWriteArrayList<>();

    private Cases(String nameServers, String topic) {
        this.nameServers = nameServers;
        this.topic = topic;
    }

    public static void main(String[] args) throws Exception {
        Security.configureTls();
        AtomicBoolean failed = new AtomicBoolean();
        List<Thread> threads = new ArrayList<>();
        for (String name : List.of(args).subList(2, args.length)) {
            threads.add(new Thread(() -> {
                try {
                    new Cases(args[0], args[1] + "-" + name).run(name);
                    System.out.println("ok " + name);
                } catch (Throwable e) {
                    failed.set(true);
                    e.printStackTrace();
                    System.out.println("failed " + name + " " + describe(e));
                }
            }));
        }
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        Runtime.getRuntime().halt(failed.get() ? 1 : 0);
    }

    private void run(String name) throws Exception {
        switch (name) {
            case "transactions" -> transactions();
            case "retries" -> retries();
            case "orderly" -> orderly();
            case "requests" -> requests();
            case "traces" -> traces();
            case "send" -> requireStored(producer(false).send(message("one")));
            case "tls-to-tls" -> exchange(true, true);
            case "plain-to-tls" -> exchange(false, true);
            case "tls-to-plain" -> exchange(true, false);
            default -> throw new IllegalArgumentException("unknown case");
        }
    }

    /** The producer ends two transactions itself, and two more when the broker checks back. */
    private void transactions() throws Exception {
        Set<String> checked = ConcurrentHashMap.newKeySet();
        TransactionMQProducer producer = new TransactionMQProducer(topic, Security.signer());
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return body(message).endsWith("-later") ? LocalTransactionState.UNKNOW : outcome(message);
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                checked.add(body(message));
                return outcome(message);
            }
        });
        start(producer);
        receive(consumer(false));
        for (String body : List.of("rollback-now", "commit-now", "rollback-later", "commit-later")) {
            requireStored(producer.sendMessageInTransaction(message(body), null));
        }
        await("both checks", () -> checked.containsAll(List.of("rollback-later", "commit-later")));
        awaitReceived(List.of("commit-now", "commit-later"));
        require(received.stream().noneMatch(body -> body.startsWith("rollback")), "received " + received);
    }

    private static LocalTransactionState outcome(Message message) {
        return body(message).startsWith("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    /** The consumer sends a message back twice. Only a message from the retry topic has the property RETRY_TOPIC. */
    private void retries() throws Exception {
        requireStored(producer(false).send(message("retried")));
        DefaultMQPushConsumer consumer = consumer(false);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            received.add(message.getReconsumeTimes() + " " + message.getProperty("RETRY_TOPIC"));
            context.setDelayLevelWhenNextConsume(1);
            return message.getReconsumeTimes() < 2 ? ConsumeConcurrentlyStatus.RECONSUME_LATER
                    : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        start(consumer);
        awaitReceived(List.of("1 " + topic, "2 " + topic));
    }

    private void orderly() throws Exception {
        DefaultMQProducer producer = producer(false);
        for (String body : bodies()) {
            requireStored(producer.send(message(body), (queues, message, argument) -> queues.get(0), null));
        }
        DefaultMQPushConsumer consumer = consumer(false);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            messages.forEach(message -> received.add(body(message)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        start(consumer);
        awaitReceived(bodies());
        require(received.equals(bodies()), "received " + received);
    }

    private void requests() throws Exception {
        DefaultMQProducer replier = new DefaultMQProducer(topic + "-replier", Security.signer());
        start(replier);
        DefaultMQPushConsumer consumer = consumer(false);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            try {
                MessageExt request = messages.get(0);
                replier.send(MessageUtil.createReplyMessage(request, ("re: " + body(request)).getBytes(UTF_8)), TIMEOUT_MS);
            } catch (Exception e) {
                System.err.println("no reply was sent: " + describe(e));
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        start(consumer);
        DefaultMQProducer requester = producer(false);
        for (String body : bodies()) {
            String reply = body(requester.request(message(body), WAIT_MS));
            require(reply.equals("re: " + body), body + " was answered with " + reply);
        }
    }

    /** The script looks for the traces, as this account may not read them. */
    private void traces() throws Exception {
        DefaultMQProducer producer = producer(true);
        receive(consumer(true));
        // The client sends traces in the background, at intervals of up to 5 s, and drops them while it has no route.
        for (String body : bodies()) {
            requireStored(producer.send(message(body)));
            awaitReceived(List.of(body));
            Thread.sleep(1_000);
        }
    }

    /** A producer and a consumer choose TLS or plain text independently. */
    private void exchange(boolean producerUsesTls, boolean consumerUsesTls) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(topic, Security.signer());
        producer.setUseTLS(producerUsesTls);
        start(producer);
        for (String body : bodies()) {
            requireStored(producer.send(message(body)));
        }
        DefaultMQProducer connector = new DefaultMQProducer(topic + "-connector", Security.signer());
        connector.setUseTLS(consumerUsesTls);
        start(connector);
        DefaultMQPushConsumer consumer = consumer(false);
        consumer.setUseTLS(consumerUsesTls);
        configure(consumer);
        receive(consumer);
        awaitReceived(bodies());
    }

    /** Clients with the same instance name share their connections, so those with and without TLS need different names. */
    private void configure(ClientConfig client) {
        client.setNamesrvAddr(nameServers);
        client.setInstanceName(client.isUseTLS() ? "tls" : "plain");
        client.setMqClientApiTimeout(TIMEOUT_MS);
    }

    /**
     * Starts a producer and connects it to a name server, as a 5.x client sometimes loses its first request there. If all tries
     * fail, the first send reports the reason. Consumers start afterwards, and share the connection.
     */
    private void start(DefaultMQProducer producer) throws Exception {
        configure(producer);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        synchronized (Cases.class) {
            producer.start();
            for (int i = 0; i < ROUTE_TRIES; i++) {
                try {
                    producer.fetchPublishMessageQueues(topic);
                    return;
                } catch (MQClientException e) {
                    System.err.println("no route: " + describe(e));
                }
            }
        }
    }

    /** A 5.x client can fail if producers or consumers that share connections start at the same time. */
    private static void start(DefaultMQPushConsumer consumer) throws Exception {
        synchronized (Cases.class) {
            consumer.start();
        }
    }

    private DefaultMQProducer producer(boolean traces) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(topic, Security.signer(), traces, null);
        start(producer);
        return producer;
    }

    private DefaultMQPushConsumer consumer(boolean traces) throws Exception {
        DefaultMQPushConsumer consumer =
                new DefaultMQPushConsumer(topic, Security.signer(), new AllocateMessageQueueAveragely(), traces, null);
        configure(consumer);
        consumer.subscribe(topic, TAG);
        return consumer;
    }

    private void receive(DefaultMQPushConsumer consumer) throws Exception {
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> received.add(body(message)));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        start(consumer);
    }

    private Message message(String body) {
        return new Message(topic, TAG, body.getBytes(UTF_8));
    }

    private static String body(Message message) {
        return new String(message.getBody(), UTF_8);
    }

    private static List<String> bodies() {
        return IntStream.range(0, MESSAGES).mapToObj(i -> "message-" + i).toList();
    }

    private void awaitReceived(List<String> expected) throws Exception {
        await(expected.toString(), () -> received.containsAll(expected));
    }

    private void await(String subject, Callable<Boolean> condition) throws Exception {
        long deadline = System.currentTimeMillis() + WAIT_MS;
        while (!condition.call()) {
            require(System.currentTimeMillis() < deadline, "waited in vain for " + subject + ", received " + received);
            Thread.sleep(100);
        }
    }

    private static void requireStored(SendResult result) {
        require(result.getSendStatus() == SendStatus.SEND_OK, "send status " + result.getSendStatus());
    }

    private static void require(boolean condition, String failure) {
        if (!condition) {
            throw new AssertionError(failure);
        }
    }

    private static String describe(Throwable e) {
        return e.toString().replace('\n', ' ') + (e.getCause() == null ? "" : ", caused by " + describe(e.getCause()));
    }
}
