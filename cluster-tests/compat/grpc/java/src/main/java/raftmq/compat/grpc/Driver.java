package raftmq.compat.grpc;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import java.io.BufferedReader;
import java.io.Closeable;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.OffsetOption;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** The driver of the Java client. cluster-tests/compat/grpc/README.md describes its requests. */
public final class Driver {
    /** The client has no default for the time that a receive waits. */
    private static final Duration AWAIT = Duration.ofSeconds(10);
    private static final int BATCH_SIZE = 16;
    private static final Gson JSON = new Gson();
    private static final PrintStream OUT = new PrintStream(System.out, true, UTF_8);

    record Access(String endpoints, String user, String secret) {}

    record Start(String kind, long value) {}

    record Request(long id, String op, String client, Access access, String topic, String group, String filter, boolean sql,
            String body, String tag, List<String> keys, Map<String, String> properties, String messageGroup, Long deliverAt,
            String transaction, int holdSeconds, String recallHandle, int invisibleSeconds, long receipt,
            Integer priority, String liteTopic, Start start) {}

    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final Map<String, Closeable> clients = new ConcurrentHashMap<>();
    private final Map<Long, MessageView> received = new ConcurrentHashMap<>();
    private final Map<String, Integer> deliveries = new ConcurrentHashMap<>();
    private final AtomicLong receipts = new AtomicLong();

    public static void main(String[] arguments) throws IOException {
        Driver driver = new Driver();
        ExecutorService threads = Executors.newCachedThreadPool();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            Request request = JSON.fromJson(line, Request.class);
            threads.execute(() -> driver.answer(request));
        }
        Runtime.getRuntime().halt(0);
    }

    private void answer(Request request) {
        Map<String, Object> answer = new HashMap<>(Map.of("id", request.id));
        try {
            answer.putAll(serve(request));
        } catch (Exception error) {
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            answer.put("error", cause.toString());
        }
        OUT.println(JSON.toJson(answer));
    }

    private Map<String, Object> serve(Request request) throws Exception {
        Closeable client = clients.get(request.client);
        Duration invisible = Duration.ofSeconds(request.invisibleSeconds);
        switch (request.op) {
            case "producer", "simple", "push", "litePush" -> clients.put(request.client, start(request));
            case "liteSimple" -> {
                return Map.of("unsupported", "The client has no lite simple consumer.");
            }
            case "subscribe" -> ((LitePushConsumer) client).subscribeLite(request.liteTopic);
            case "subscribeFrom" ->
                    ((LitePushConsumer) client).subscribeLite(request.liteTopic, offsetOption(request.start));
            case "unsubscribe" -> ((LitePushConsumer) client).unsubscribeLite(request.liteTopic);
            case "send" -> {
                SendReceipt receipt = send((Producer) client, request);
                return Map.of("messageId", receipt.getMessageId().toString(), "recallHandle", receipt.getRecallHandle());
            }
            case "recall" -> ((Producer) client).recallMessage(request.topic, request.recallHandle);
            case "receive" -> {
                List<MessageView> messages = ((SimpleConsumer) client).receive(BATCH_SIZE, invisible);
                return Map.of("messages", messages.stream().map(this::keep).toList());
            }
            case "ack" -> ((SimpleConsumer) client).ack(received.remove(request.receipt));
            case "changeInvisible" -> ((SimpleConsumer) client).changeInvisibleDuration(received.get(request.receipt), invisible);
            case "close" -> client.close();
            default -> throw new IllegalArgumentException("unknown operation " + request.op);
        }
        return Map.of();
    }

    private Closeable start(Request request) throws ClientException {
        ClientConfigurationBuilder configuration = ClientConfiguration.newBuilder().setEndpoints(request.access.endpoints);
        if (request.access.user != null) {
            configuration.setCredentialProvider(new StaticSessionCredentialsProvider(request.access.user, request.access.secret));
        }
        if (request.op.equals("producer")) {
            return provider.newProducerBuilder().setClientConfiguration(configuration.build()).setTopics(request.topic)
                    .setTransactionChecker(message -> check(request.client, message)).build();
        }
        if (request.op.equals("litePush")) {
            return provider.newLitePushConsumerBuilder().setClientConfiguration(configuration.build())
                    .setConsumerGroup(request.group).bindTopic(request.topic)
                    .setMessageListener(message -> consume(request.client, message)).build();
        }
        FilterExpressionType type = request.sql ? FilterExpressionType.SQL92 : FilterExpressionType.TAG;
        Map<String, FilterExpression> subscriptions = Map.of(request.topic, new FilterExpression(request.filter, type));
        if (request.op.equals("simple")) {
            return provider.newSimpleConsumerBuilder().setClientConfiguration(configuration.build()).setConsumerGroup(request.group)
                    .setSubscriptionExpressions(subscriptions).setAwaitDuration(AWAIT).build();
        }
        return provider.newPushConsumerBuilder().setClientConfiguration(configuration.build()).setConsumerGroup(request.group)
                .setSubscriptionExpressions(subscriptions).setMessageListener(message -> consume(request.client, message)).build();
    }

    private static OffsetOption offsetOption(Start start) {
        return switch (start.kind) {
            case "min" -> OffsetOption.MIN_OFFSET;
            case "max" -> OffsetOption.MAX_OFFSET;
            case "offset" -> OffsetOption.ofOffset(start.value);
            case "tail" -> OffsetOption.ofTailN(start.value);
            default -> throw new IllegalArgumentException("unknown start " + start.kind);
        };
    }

    private SendReceipt send(Producer producer, Request request) throws ClientException, InterruptedException {
        Message message = build(request);
        if (request.transaction == null) {
            return producer.send(message);
        }
        Transaction transaction = producer.beginTransaction();
        SendReceipt receipt = producer.send(message, transaction);
        Thread.sleep(1000L * request.holdSeconds);
        if (request.transaction.equals("commit")) {
            transaction.commit();
        } else if (request.transaction.equals("rollback")) {
            transaction.rollback();
        }
        return receipt;
    }

    private Message build(Request request) {
        MessageBuilder message = provider.newMessageBuilder().setTopic(request.topic).setBody(request.body.getBytes(UTF_8))
                .setKeys(request.keys.toArray(String[]::new));
        request.properties.forEach(message::addProperty);
        if (request.tag != null) {
            message.setTag(request.tag);
        }
        if (request.messageGroup != null) {
            message.setMessageGroup(request.messageGroup);
        }
        if (request.deliverAt != null) {
            message.setDeliveryTimestamp(1000 * request.deliverAt);
        }
        if (request.priority != null) {
            message.setPriority(request.priority);
        }
        if (request.liteTopic != null) {
            message.setLiteTopic(request.liteTopic);
        }
        return message.build();
    }

    private ConsumeResult consume(String client, MessageView message) {
        report(client, message);
        try {
            Thread.sleep(1000L * number(message, "workSeconds"));
        } catch (InterruptedException interrupted) {
            return ConsumeResult.FAILURE;
        }
        int delivery = deliveries.merge(message.getMessageId().toString(), 1, Integer::sum);
        return delivery <= number(message, "failures") ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
    }

    private static TransactionResolution check(String client, MessageView message) {
        report(client, message);
        return switch (message.getProperties().getOrDefault("resolution", "")) {
            case "commit" -> TransactionResolution.COMMIT;
            case "rollback" -> TransactionResolution.ROLLBACK;
            default -> TransactionResolution.UNKNOWN;
        };
    }

    private static int number(MessageView message, String property) {
        return Integer.parseInt(message.getProperties().getOrDefault(property, "0"));
    }

    private static void report(String client, MessageView message) {
        OUT.println(JSON.toJson(Map.of("client", client, "message", describe(message))));
    }

    private Map<String, Object> keep(MessageView message) {
        long receipt = receipts.incrementAndGet();
        received.put(receipt, message);
        Map<String, Object> fields = describe(message);
        fields.put("receipt", receipt);
        return fields;
    }

    private static Map<String, Object> describe(MessageView message) {
        Map<String, Object> fields = new HashMap<>(Map.of(
                "messageId", message.getMessageId().toString(),
                "topic", message.getTopic(),
                "body", UTF_8.decode(message.getBody()).toString(),
                "tag", message.getTag().orElse(""),
                "keys", message.getKeys(),
                "properties", message.getProperties(),
                "messageGroup", message.getMessageGroup().orElse(""),
                "liteTopic", message.getLiteTopic().orElse(""),
                "attempt", message.getDeliveryAttempt()));
        message.getPriority().ifPresent(priority -> fields.put("priority", priority));
        return fields;
    }
}
