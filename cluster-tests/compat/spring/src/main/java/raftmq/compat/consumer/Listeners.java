package raftmq.compat.consumer;

import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.MessageModel;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.annotation.SelectorType;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.springframework.core.env.Environment;
import org.springframework.messaging.Message;

/** Listeners as users write them. The cases configure them through properties. */
final class Listeners {
    static final String TOPIC = "${compat.topic}";
    static final String GROUP = "${compat.group}";
    static final String FILTER = "${compat.filter:*}";

    private Listeners() {}

    /** Receives the messages of a listener. It throws an exception to fail a message. */
    @FunctionalInterface
    interface Sink {
        void receive(MessageExt message);
    }

    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, selectorExpression = FILTER)
    static class Concurrent implements RocketMQListener<MessageExt> {
        private final Sink sink;

        Concurrent(Sink sink) {
            this.sink = sink;
        }

        @Override
        public void onMessage(MessageExt message) {
            sink.receive(message);
        }
    }

    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, selectorType = SelectorType.SQL92, selectorExpression = FILTER)
    static class Sql extends Concurrent {
        Sql(Sink sink) {
            super(sink);
        }
    }

    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, consumeMode = ConsumeMode.ORDERLY)
    static class Orderly extends Concurrent {
        Orderly(Sink sink) {
            super(sink);
        }
    }

    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, delayLevelWhenNextConsume = 1, maxReconsumeTimes = 2)
    static class TwoRetries extends Concurrent {
        TwoRetries(Sink sink) {
            super(sink);
        }
    }

    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, delayLevelWhenNextConsume = -1)
    static class NoRetry extends Concurrent {
        NoRetry(Sink sink) {
            super(sink);
        }
    }

    /** Ends transactions by the keys of their messages: at once, or when the broker checks them. */
    @RocketMQTransactionListener
    static class Transactions implements RocketMQLocalTransactionListener {
        static final String CHECKED = "asked-";

        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
            String key = key(message);
            return key.startsWith(CHECKED) ? RocketMQLocalTransactionState.UNKNOWN : state(key);
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return state(key(message).substring(CHECKED.length()));
        }

        private static String key(Message<?> message) {
            return new String((byte[]) message.getPayload(), StandardCharsets.UTF_8);
        }

        private static RocketMQLocalTransactionState state(String key) {
            return key.startsWith("commit") ? RocketMQLocalTransactionState.COMMIT : RocketMQLocalTransactionState.ROLLBACK;
        }
    }

    /** Broadcasting members on one machine need different instance names, as they would otherwise count as one member. */
    @RocketMQMessageListener(topic = TOPIC, consumerGroup = GROUP, messageModel = MessageModel.BROADCASTING)
    static class Broadcast extends Concurrent implements RocketMQPushConsumerLifecycleListener {
        private final String instance;

        Broadcast(Sink sink, Environment environment) {
            super(sink);
            instance = environment.getRequiredProperty("compat.instance");
        }

        @Override
        public void prepareStart(DefaultMQPushConsumer consumer) {
            consumer.setInstanceName(instance);
        }
    }
}
