import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;

/** Waits for three brokers and creates Kafka's topics. Arguments: ADDRESS PARTITIONS UNSYNCED SYNCED. */
public final class KafkaTopics {
    private static final short REPLICAS = 3;

    public static void main(String[] arguments) throws Exception {
        int partitions = Integer.parseInt(arguments[1]);
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            while (admin.describeCluster().nodes().get().size() < REPLICAS) {
                Thread.sleep(200);
            }
            var unsynced = new NewTopic(arguments[2], partitions, REPLICAS);
            var synced = new NewTopic(arguments[3], partitions, REPLICAS);
            admin.createTopics(List.of(unsynced, synced.configs(Map.of("flush.messages", "1")))).all().get();
        }
    }
}
