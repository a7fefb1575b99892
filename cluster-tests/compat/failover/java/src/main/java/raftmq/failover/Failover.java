package raftmq.failover;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * An application that sends and receives during failovers. Four threads of one producer send synchronously (mode sync), one
 * sends asynchronously (async), and one sends to a queue that the key selects (ordered). One push consumer receives. All clients
 * have the default settings, except for the credentials and TLS, which {@link Security} takes from the environment.
 *
 * <p>Arguments: name servers, topic, and {@code orderly} if the consumer has to receive each queue in order. The program
 * prints one line for each event, with times in milliseconds since 1970:
 *
 * <pre>
 * sent KEY START END
 * failed KEY START END REASON
 * received KEY BROKER:QUEUE:OFFSET TIME
 * </pre>
 *
 * <p>A key starts with the send mode of its message. Each thread pauses after a send, for FAILOVER_PAUSE_MS or 5 ms.
 * FAILOVER_ALL_KINDS adds {@link AllKinds}.
 *
 * <p>The program sends until its standard input ends, and receives until it is killed.
 */
public final class Failover {
    private static final int THREADS = 4;
    private static final long PAUSE_MS = Long.parseLong(System.getenv().getOrDefault("FAILOVER_PAUSE_MS", "5"));
    private static final int START_TRIES = 10;

    private static volatile boolean sending = true;

    public static void main(String[] args) throws Exception {
        Security.configureTls();
        startConsumer(args);
        DefaultMQProducer producer = new DefaultMQProducer(args[1] + "-producer", Security.signer());
        producer.setNamesrvAddr(args[0]);
        producer.start();
        for (int i = 0; i < THREADS; i++) {
            keepSending("sync-" + i, key -> send(key, () -> producer.send(message(args[1], key))));
        }
        keepSending("async-0", key -> sendAsync(producer, message(args[1], key), key));
        keepSending("ordered-0", key -> send(key, () -> producer.send(message(args[1], key),
                (queues, message, hash) -> queues.get(Math.floorMod((int) hash, queues.size())), key.hashCode())));
        if (System.getenv("FAILOVER_ALL_KINDS") != null) {
            AllKinds.start(args[0], args[1], producer);
        }
        System.in.transferTo(java.io.OutputStream.nullOutputStream());
        sending = false;
        Thread.currentThread().join();
    }

    /**
     * Starts the consumer. A 5.x client sometimes loses its first request to a name server and fails to start, so this is
     * retried.
     */
    private static void startConsumer(String[] args) throws Exception {
        for (int tries = 1;; tries++) {
            try {
                consumer(args).start();
                return;
            } catch (Exception e) {
                if (tries == START_TRIES) {
                    throw e;
                }
                Thread.sleep(1_000);
            }
        }
    }

    private static DefaultMQPushConsumer consumer(String[] args) throws Exception {
        String topic = args[1];
        DefaultMQPushConsumer consumer =
                new DefaultMQPushConsumer(topic + "-consumer", Security.signer(), new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(args[0]);
        consumer.subscribe(topic, "*");
        if (args.length > 2 && args[2].equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                received(messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                received(messages);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        return consumer;
    }

    private static void received(List<MessageExt> messages) {
        for (MessageExt message : messages) {
            System.out.printf("received %s %s:%d:%d %d%n", new String(message.getBody(), UTF_8),
                    message.getBrokerName(), message.getQueueId(), message.getQueueOffset(), System.currentTimeMillis());
        }
    }

    static Message message(String topic, String key) {
        return new Message(topic, key.getBytes(UTF_8));
    }

    static void keepSending(String sender, Consumer<String> send) {
        new Thread(() -> {
            for (int i = 0; sending; i++) {
                send.accept(sender + "-" + i);
                try {
                    Thread.sleep(PAUSE_MS);
                } catch (InterruptedException e) {
                    return;
                }
            }
        }, sender).start();
    }

    static void send(String key, Callable<SendResult> send) {
        long start = System.currentTimeMillis();
        try {
            report(key, start, send.call(), null);
        } catch (Exception e) {
            report(key, start, null, e);
        }
    }

    private static void sendAsync(DefaultMQProducer producer, Message message, String key) {
        long start = System.currentTimeMillis();
        try {
            producer.send(message, new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    report(key, start, result, null);
                }

                @Override
                public void onException(Throwable e) {
                    report(key, start, null, e);
                }
            });
        } catch (Exception e) {
            report(key, start, null, e);
        }
    }

    private static void report(String key, long start, SendResult result, Throwable e) {
        long end = System.currentTimeMillis();
        if (e != null) {
            String failure = (e + ", caused by " + e.getCause()).replace('\n', ' ');
            System.out.printf("failed %s %d %d %s%n", key, start, end, failure);
        } else if (result.getSendStatus() != SendStatus.SEND_OK) {
            System.out.printf("failed %s %d %d %s%n", key, start, end, result.getSendStatus());
        } else {
            System.out.printf("sent %s %d %d%n", key, start, end);
        }
    }
}
