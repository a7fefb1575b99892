package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** Sends three orders to the topic Orders. */
public final class Send {
    public static void main(String[] args) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("shop");
        producer.setNamesrvAddr(System.getenv().getOrDefault("NAMESRV_ADDR", "127.0.0.1:9876"));
        producer.start();
        try {
            List<String> items = List.of("two coffees", "one tea", "three cakes");
            for (int index = 0; index < items.size(); index++) {
                String orderId = "order-" + (index + 1);
                Message message = new Message("Orders", items.get(index).getBytes(UTF_8));
                message.setTags("paid");
                message.setKeys(orderId);
                // send returns when the broker has stored the message. Otherwise it throws.
                producer.send(message);
                System.out.println("Sent " + orderId);
            }
        } finally {
            producer.shutdown();
        }
    }
}
