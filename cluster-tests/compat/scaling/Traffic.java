import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.stream.Collectors;

/**
 * The application of scripts/check/scaling, apart from its client library. It sends and consumes, and writes each event to
 * PROTOCOL-events.log, which scripts/lib/scaling_traffic.py judges. The script steers it by creating the files that are named
 * below in its working directory.
 */
abstract class Traffic {
    static final String KEYED_TOPIC = "Keyed";
    static final String MIXED_TOPIC = "Mixed";
    static final int CONSUMER_THREADS = 8;

    private static final Path BEGIN = Path.of("begin");
    private static final Path END_LONG_DELAYS = Path.of("end-long-delays");
    private static final Path END = Path.of("end");

    private static final int KEYS = 24;
    /** The second producer starts half a route interval after the first, so after each change the two disagree for a while. */
    private static final long SECOND_PRODUCER_AFTER_MS = 15_000;
    /** Orderly consumers finish one in so many messages late. Without such a backlog, no message could overtake another. */
    private static final int SLOW_MESSAGE_INTERVAL = 53;
    private static final long SLOW_MESSAGE_AGE_MS = 6_000;
    private static final long SHORT_DELAY_MS = 10_000;
    /** This delay outlasts the retirement of a broker group. */
    private static final long LONG_DELAY_MS = 150_000;

    enum Kind {
        WARMUP(500), PLAIN(200), KEYED(100), DELAYED(500), COMMITTED(600), ROLLED_BACK(3_000),
        /** Consumers reject these plain messages, which therefore become dead letters. */
        REJECTED(4_000);

        private final long pauseMs;

        Kind(long pauseMs) {
            this.pauseMs = pauseMs;
        }
    }

    /** The body of a message. Its time is the one before which no consumer may get it. */
    record Body(String protocol, Kind kind, int number, long dueMs) {
        static Body parse(String text) {
            String[] words = text.split(" ");
            Kind kind = Kind.valueOf(words[1].toUpperCase(Locale.ROOT));
            return new Body(words[0], kind, Integer.parseInt(words[2]), Long.parseLong(words[3]));
        }

        String key() {
            return "key-" + number % KEYS;
        }

        /** Warm-up messages go to both topics. */
        boolean isKeyed() {
            return kind == Kind.KEYED || kind == Kind.WARMUP && number % 2 == 0;
        }

        boolean isTransactional() {
            return kind == Kind.COMMITTED || kind == Kind.ROLLED_BACK;
        }

        /** The producer leaves such a transaction open until the broker asks. */
        boolean awaitsCheck() {
            return number % 5 == 0;
        }

        byte[] bytes() {
            return toString().getBytes(UTF_8);
        }

        @Override
        public String toString() {
            return protocol + " " + kind.name().toLowerCase(Locale.ROOT) + " " + number + " " + dueMs;
        }
    }

    interface Sender {
        /** Sends a message synchronously, and returns its id. */
        String send(Body body) throws Exception;
    }

    private final String protocol;
    private final PrintStream events;

    Traffic(String protocol) throws IOException {
        this.protocol = protocol;
        events = new PrintStream(new FileOutputStream(protocol + "-events.log"), true, UTF_8);
    }

    abstract void startConsumer(String group, String topic) throws Exception;

    abstract Sender startProducer() throws Exception;

    /** Returns false if the consumer rejects the message. The place is BROKER/QUEUE, or "-" if the client does not say. */
    final boolean consume(String group, String text, String place) {
        Body body = Body.parse(text);
        if (body.kind == Kind.KEYED && body.number % SLOW_MESSAGE_INTERVAL == 0) {
            sleep(body.dueMs + SLOW_MESSAGE_AGE_MS - System.currentTimeMillis());
        }
        record("received", body, group, place);
        return body.kind != Kind.REJECTED;
    }

    final void run() {
        ProcessHandle.current().parent().ifPresent(script -> script.onExit().thenRun(() -> Runtime.getRuntime().halt(1)));
        try {
            startConsumer(protocol + "-keyed", KEYED_TOPIC);
            startConsumer(protocol + "-mixed", MIXED_TOPIC);
            Sender first = startProducer();
            sleep(SECOND_PRODUCER_AFTER_MS);
            List<Sender> producers = List.of(first, startProducer());
            // A client's first sends can time out while it loads its classes, so they do not count.
            for (int number = 0; !Files.exists(BEGIN); number++) {
                send(producers, number / 2 % 2, Kind.WARMUP, number);
            }
            List<Thread> threads = new ArrayList<>();
            for (Kind kind : Kind.values()) {
                if (kind != Kind.WARMUP) {
                    threads.add(new Thread(() -> sendUntilEnd(producers, kind)));
                }
            }
            threads.forEach(Thread::start);
            for (Thread thread : threads) {
                thread.join();
            }
            Files.createFile(Path.of(protocol + "-has-ended"));
            Thread.currentThread().join();
        } catch (Exception error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private void sendUntilEnd(List<Sender> producers, Kind kind) {
        for (int number = 0; !Files.exists(END);) {
            // The messages of a key alternate between the producers.
            int producer = number / KEYS % 2;
            // A keyed message is repeated until it is stored, because the next one of its key must not come first.
            if (send(producers, producer, kind, number) || kind != Kind.KEYED) {
                number++;
            }
        }
    }

    private boolean send(List<Sender> producers, int producer, Kind kind, int number) {
        long beganMs = System.currentTimeMillis();
        boolean isLong = number % 5 == 0 && !Files.exists(END_LONG_DELAYS);
        long delayMs = kind != Kind.DELAYED ? 0 : isLong ? LONG_DELAY_MS : SHORT_DELAY_MS;
        Body body = new Body(protocol, kind, number, beganMs + delayMs);
        try {
            record("sent", body, beganMs, producers.get(producer).send(body), body.key(), producer);
            return true;
        } catch (Exception error) {
            record("failed", body, beganMs, describe(error), body.key(), producer);
            return false;
        } finally {
            sleep(kind.pauseMs);
        }
    }

    private synchronized void record(String event, Body body, Object... details) {
        String rest = Arrays.stream(details).map(String::valueOf).collect(Collectors.joining("\t"));
        events.println(event + "\t" + System.currentTimeMillis() + "\t" + body + "\t" + rest);
    }

    private static String describe(Throwable error) {
        String text = error.toString().replaceAll("\\s+", " ");
        return error.getCause() == null ? text : text + " <- " + describe(error.getCause());
    }

    private static void sleep(long ms) {
        try {
            Thread.sleep(Math.max(ms, 0));
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }
}
