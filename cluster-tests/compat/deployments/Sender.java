import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** Sends keyed messages until it is stopped, and prints the acknowledged ones. The arguments are NAME_SERVERS and TOPIC,... */
final class Sender {
    private static final List<String> TAGS = List.of("paid", "refund", "viewed");
    private static final int KEYS = 500;
    private static final long PAUSE_MS = 20;

    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("shop");
        producer.setNamesrvAddr(arguments[0]);
        producer.start();
        System.out.println("started " + System.currentTimeMillis());
        for (int number = 0; ; number++) {
            String tag = TAGS.get(number % TAGS.size());
            for (String topic : arguments[1].split(",")) {
                String body = topic + " " + tag + " " + number;
                long beganMs = System.currentTimeMillis();
                try {
                    Message message = new Message(topic, tag, "order-" + number % KEYS, body.getBytes(UTF_8));
                    if (producer.send(message).getSendStatus() == SendStatus.SEND_OK) {
                        System.out.println("sent " + beganMs + " " + body);
                    }
                } catch (Exception error) {
                    error.printStackTrace();
                }
            }
            Thread.sleep(PAUSE_MS);
        }
    }
}
