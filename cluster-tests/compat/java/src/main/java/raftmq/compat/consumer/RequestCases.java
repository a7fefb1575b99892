package raftmq.compat.consumer;

import static raftmq.compat.consumer.CaseFailure.require;
import static raftmq.compat.consumer.Fixture.ARRIVAL_MS_MAX;
import static raftmq.compat.consumer.Fixture.message;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.RequestTimeoutException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.RequestCallback;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Cases for requests between clients: a message that asks for a reply, and the reply through the broker. */
final class RequestCases {
    private static final int REQUESTS = 20;
    private static final long REQUEST_MS_MAX = 2_000;

    private RequestCases() {}

    static void addTo(Map<String, Case> cases) {
        cases.put("requests/replied", RequestCases::replied);
        cases.put("requests/callback", RequestCases::callback);
        cases.put("requests/timeout", RequestCases::timeout);
    }

    private static DefaultMQProducer producer(Fixture f) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer(f.group());
        producer.setNamesrvAddr(f.nameServers());
        producer.setInstanceName(f.suite().nextInstance());
        producer.start();
        f.closeLater(producer::shutdown);
        return producer;
    }

    /** Starts a group member that replies to each request with the reversed text. */
    private static void replier(Fixture f, String group, String topic, Set<String> repliers) throws Exception {
        DefaultMQProducer producer = producer(f);
        DefaultMQPushConsumer consumer = f.push(group);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt request : messages) {
                try {
                    String text = new String(request.getBody(), StandardCharsets.UTF_8);
                    byte[] reply = new StringBuilder(text).reverse().toString().getBytes(StandardCharsets.UTF_8);
                    producer.send(MessageUtil.createReplyMessage(request, reply), REQUEST_MS_MAX);
                    repliers.add(consumer.getInstanceName());
                } catch (Exception e) {
                    System.err.println("no reply: " + e);
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    private static String replied(Fixture f) throws Exception {
        String topic = f.topic(4);
        String group = f.group();
        Set<String> repliers = ConcurrentHashMap.newKeySet();
        replier(f, group, topic, repliers);
        replier(f, group, topic, repliers);
        DefaultMQProducer producer = producer(f);
        // The first request waits until both members have their queues.
        require(producer.request(message(topic, "", "first"), ARRIVAL_MS_MAX) != null, "the first request has no reply");
        long began = System.nanoTime();
        for (int i = 0; i < REQUESTS; i++) {
            Message reply = producer.request(message(topic, "", "request-" + i), ARRIVAL_MS_MAX);
            String wanted = new StringBuilder("request-" + i).reverse().toString();
            String text = new String(reply.getBody(), StandardCharsets.UTF_8);
            require(text.equals(wanted), "request %d got the reply '%s'", i, text);
        }
        long each = (System.nanoTime() - began) / 1_000 / REQUESTS;
        return REQUESTS + " requests, each with its own reply, by " + repliers.size() + " members, " + each
            + " µs each";
    }

    private static String callback(Fixture f) throws Exception {
        String topic = f.topic(4);
        replier(f, f.group(), topic, ConcurrentHashMap.newKeySet());
        DefaultMQProducer producer = producer(f);
        producer.request(message(topic, "", "first"), ARRIVAL_MS_MAX);
        BlockingQueue<String> replies = new LinkedBlockingQueue<>();
        for (int i = 0; i < REQUESTS; i++) {
            producer.request(message(topic, "", "r" + i), new RequestCallback() {
                @Override
                public void onSuccess(Message reply) {
                    replies.add(new StringBuilder(new String(reply.getBody(), StandardCharsets.UTF_8)).reverse().toString());
                }

                @Override
                public void onException(Throwable e) {
                    replies.add(e.toString());
                }
            }, ARRIVAL_MS_MAX);
        }
        Set<String> seen = ConcurrentHashMap.newKeySet();
        for (int i = 0; i < REQUESTS; i++) {
            String reply = replies.poll(ARRIVAL_MS_MAX, TimeUnit.MILLISECONDS);
            require(reply != null && reply.matches("r\\d+") && seen.add(reply), "reply %d is '%s'", i, reply);
        }
        return REQUESTS + " requests at once, each with its own reply";
    }

    private static String timeout(Fixture f) throws Exception {
        String topic = f.topic(1);
        DefaultMQProducer producer = producer(f);
        long began = System.nanoTime();
        try {
            producer.request(message(topic, "", "anybody"), REQUEST_MS_MAX);
        } catch (RequestTimeoutException e) {
            return "timed out after " + (System.nanoTime() - began) / 1_000_000 + " ms";
        }
        throw new CaseFailure("a request without a consumer got a reply");
    }
}
