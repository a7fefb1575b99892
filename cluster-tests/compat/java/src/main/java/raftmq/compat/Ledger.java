package raftmq.compat;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Predicate;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Records the messages that were sent to one topic, the broker's acknowledgements, and the messages that one consumer group
 * received.
 *
 * <p>Each message is identified by its key, "mode/sequence". The key determines the length and content of the body, so a
 * body that was changed on the way is noticed.
 */
final class Ledger {
    /** A user property on every message, to check that such properties are preserved. */
    static final String PROPERTY = "compat-key";
    /** One of this many bodies is larger than 4 KiB, from which size the Java client compresses. */
    private static final int LARGE_EVERY = 100;
    private static final int LARGE_BODY_BYTES = 8 * 1024;
    private static final int BODY_BYTES = 128;
    /** The limit on the number of keys in the message of a failed check. */
    private static final int LISTED_KEYS_MAX = 10;

    private static final class Sent {
        final String mode;
        final long atNanos = System.nanoTime();
        volatile String place;
        volatile String uniqueId;

        Sent(String mode) {
            this.mode = mode;
        }
    }

    private static final class Receipt {
        final AtomicInteger times = new AtomicInteger();
        final long atNanos;
        final String place;
        final String uniqueId;

        Receipt(long atNanos, String place, String uniqueId) {
            this.atNanos = atNanos;
            this.place = place;
            this.uniqueId = uniqueId;
        }
    }

    private final Map<String, Sent> sent = new ConcurrentHashMap<>();
    private final Map<String, Receipt> received = new ConcurrentHashMap<>();
    private final Collection<String> damaged = new ConcurrentLinkedQueue<>();
    private final Collection<String> places = ConcurrentHashMap.newKeySet();

    static String key(String mode, int sequence) {
        return mode + "/" + sequence;
    }

    private static byte[] body(String key) {
        int sequence = Integer.parseInt(key.substring(key.indexOf('/') + 1));
        byte[] body = new byte[sequence % LARGE_EVERY == LARGE_EVERY - 1 ? LARGE_BODY_BYTES : BODY_BYTES];
        byte[] text = (key + ":").getBytes(StandardCharsets.UTF_8);
        for (int i = 0; i < body.length; i++) {
            body[i] = i < text.length ? text[i] : (byte) (sequence + i);
        }
        return body;
    }

    private static String place(int queueId, long queueOffset) {
        return "queue " + queueId + " offset " + queueOffset;
    }

    /** Creates a message to send, and starts the measurement of its latency. */
    Message outgoing(String topic, String tag, String mode, int sequence) {
        String key = key(mode, sequence);
        Message message = new Message(topic, tag, key, body(key));
        message.putUserProperty(PROPERTY, key);
        sent.put(key, new Sent(mode));
        return message;
    }

    /** Records the position that the broker has acknowledged. A null id is not compared. */
    void acknowledged(String key, String uniqueId, int queueId, long queueOffset) {
        Sent entry = sent.get(key);
        entry.uniqueId = uniqueId;
        entry.place = place(queueId, queueOffset);
    }

    /** Records a message that the consumer has received. */
    void received(MessageExt message) {
        String key = String.valueOf(message.getKeys());
        Receipt first = new Receipt(System.nanoTime(), place(message.getQueueId(), message.getQueueOffset()),
                message.getMsgId());
        Receipt receipt = received.computeIfAbsent(key, k -> first);
        receipt.times.incrementAndGet();
        if (receipt != first) {
            return;
        }
        places.add(receipt.place);
        if (!key.matches("[a-z-]+/[0-9]+")
                || !key.equals(message.getUserProperty(PROPERTY))
                || !Arrays.equals(body(key), message.getBody())) {
            damaged.add(key);
        }
    }

    /** Waits until every message with a matching key has been received, or until the timeout. */
    void awaitReceived(Predicate<String> wanted, long timeoutMs) throws InterruptedException {
        long deadline = System.nanoTime() + timeoutMs * 1_000_000;
        while (!received.keySet().containsAll(sent.keySet().stream().filter(wanted).toList())
                && System.nanoTime() < deadline) {
            Thread.sleep(50);
        }
    }

    /** Checks one send mode: each of its messages was received at the acknowledged position. Also reports duplicates. */
    void checkMode(Report report, String name, String mode) {
        List<String> missing = new ArrayList<>();
        List<String> misplaced = new ArrayList<>();
        int expected = 0;
        int duplicates = 0;
        for (Map.Entry<String, Sent> e : sent.entrySet()) {
            Sent message = e.getValue();
            if (!message.mode.equals(mode)) {
                continue;
            }
            expected++;
            Receipt receipt = received.get(e.getKey());
            if (receipt == null) {
                missing.add(e.getKey());
                continue;
            }
            duplicates += receipt.times.get() - 1;
            if (message.place != null && !message.place.equals(receipt.place)) {
                misplaced.add(e.getKey() + " acknowledged at " + message.place + " received at " + receipt.place);
            }
            if (message.uniqueId != null && !message.uniqueId.equals(receipt.uniqueId)) {
                misplaced.add(e.getKey() + " sent as " + message.uniqueId + " received as " + receipt.uniqueId);
            }
        }
        report.check(
                expected > 0 && missing.isEmpty() && misplaced.isEmpty(),
                name,
                "received " + (expected - missing.size()) + " of " + expected + ", duplicates " + duplicates
                        + listKeys(", missing ", missing) + listKeys(", misplaced ", misplaced));
    }

    /** Returns the median time from send to receipt in microseconds, for the received messages of one send mode. */
    OptionalLong medianLatencyMicros(String mode) {
        long[] nanos = sent.entrySet().stream()
                .filter(e -> e.getValue().mode.equals(mode) && received.containsKey(e.getKey()))
                .mapToLong(e -> received.get(e.getKey()).atNanos - e.getValue().atNanos)
                .sorted()
                .toArray();
        return nanos.length == 0 ? OptionalLong.empty() : OptionalLong.of(nanos[nanos.length / 2] / 1000);
    }

    /** Checks all send modes together: no unknown or changed messages, and no position with two messages. */
    void checkWhole(Report report, String name, Predicate<String> wanted) {
        Set<String> foreign = new HashSet<>(received.keySet());
        foreign.removeIf(key -> sent.containsKey(key) && wanted.test(key));
        report.check(
                foreign.isEmpty() && damaged.isEmpty() && places.size() == received.size(),
                name,
                received.size() + " messages at " + places.size() + " positions"
                        + listKeys(", unexpected ", foreign) + listKeys(", changed ", damaged));
    }

    /** Returns the number of deliveries, including duplicates. */
    int receipts() {
        return received.values().stream().mapToInt(r -> r.times.get()).sum();
    }

    /** Returns the number of sent messages with a matching key. */
    long count(Predicate<String> wanted) {
        return sent.keySet().stream().filter(wanted).count();
    }

    /** Returns a ledger with the same sent messages and no receipts, for another consumer group of the topic. */
    Ledger forAnotherGroup() {
        Ledger other = new Ledger();
        other.sent.putAll(sent);
        return other;
    }

    private static String listKeys(String title, Collection<String> keys) {
        if (keys.isEmpty()) {
            return "";
        }
        return title + keys.size() + ": " + String.join("; ", keys.stream().sorted().limit(LISTED_KEYS_MAX).toList());
    }
}
