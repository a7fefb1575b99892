import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's producer, and a thread that polls. Records have no key, so the producer chooses partitions. */
final class KafkaClient implements Client {
    private KafkaProducer<byte[], byte[]> producer;
    private KafkaConsumer<byte[], byte[]> consumer;
    private Thread poller;
    private String topic;

    @Override
    public void connect(String address, String topic, Consumer<ByteBuffer> listener) {
        this.topic = topic;
        producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", address, "acks", "all", "linger.ms", 0, "batch.size", 128 << 10),
                new ByteArraySerializer(), new ByteArraySerializer());
        consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", address, "group.id", topic + "-readers",
                        "auto.offset.reset", "earliest"),
                new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(topic));
        poller = new Thread(() -> pollUntilClosed(listener));
        poller.start();
    }

    private void pollUntilClosed(Consumer<ByteBuffer> listener) {
        try {
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    listener.accept(ByteBuffer.wrap(record.value()));
                }
            }
        } catch (WakeupException closed) {
            consumer.close();
        }
    }

    @Override
    public void send(byte[] body) throws Exception {
        producer.send(new ProducerRecord<>(topic, body)).get();
    }

    @Override
    public void sendAsync(byte[] body, Consumer<Throwable> callback) {
        producer.send(new ProducerRecord<>(topic, body), (position, failure) -> callback.accept(failure));
    }

    @Override
    public void close() throws InterruptedException {
        producer.close();
        consumer.wakeup();
        poller.join();
    }
}
