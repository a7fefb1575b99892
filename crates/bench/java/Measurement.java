import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;

/** One period of sends, and the delivery of their messages. */
final class Measurement {
    private static final int BODY_BYTES = 1024;
    /** Bodies are slices of these bytes, which are far more than a batch, so that none can be compressed. */
    private static final byte[] RANDOM_BYTES = new byte[16 << 20];
    /** Sends beyond this many in flight wait. At a fixed rate, the wait is part of their latency. */
    private static final int IN_FLIGHT_MAX = 1024;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    static {
        ThreadLocalRandom.current().nextBytes(RANDOM_BYTES);
    }

    private final Client client;
    private final long id = ThreadLocalRandom.current().nextLong();
    private final AtomicInteger sent = new AtomicInteger();
    private final AtomicReference<Throwable> firstFailure = new AtomicReference<>();
    private final Tally acked = new Tally();
    private final Tally delivered = new Tally();
    /** Gains a permit with the first delivery of each message, and with each failed send. */
    private final Semaphore room = new Semaphore(0);
    private final long began = System.nanoTime();
    private final long deadline;

    Measurement(Client client, double seconds) {
        this.client = client;
        deadline = began + (long) (seconds * 1e9);
    }

    void sendBlocking(int threads) throws InterruptedException {
        Callable<Object> sender = Executors.callable(() -> {
            do {
                sendOneBlocking();
            } while (System.nanoTime() < deadline);
        });
        THREADS.invokeAll(Collections.nCopies(threads, sender));
    }

    void sendAsync(int inFlight) throws InterruptedException {
        Semaphore slots = new Semaphore(inFlight);
        while (System.nanoTime() < deadline) {
            slots.acquire();
            sendOneAsync(System.nanoTime(), slots);
        }
        slots.acquire(inFlight);
    }

    /** Ends when the consumer has all messages, or has got none for `idleSeconds`. So both have the same rate. */
    void sendSustained(int unread, int idleSeconds) throws InterruptedException {
        Semaphore slots = new Semaphore(IN_FLIGHT_MAX);
        room.release(unread);
        while (System.nanoTime() < deadline && room.tryAcquire(idleSeconds, TimeUnit.SECONDS)) {
            slots.acquire();
            sendOneAsync(System.nanoTime(), slots);
        }
        slots.acquire(IN_FLIGHT_MAX);
        room.tryAcquire(unread, idleSeconds, TimeUnit.SECONDS);
    }

    /** Latencies count from the time at which a send was due, so a pause shows in all that it delays. */
    void sendAtRate(int rate) throws InterruptedException {
        Semaphore slots = new Semaphore(IN_FLIGHT_MAX);
        for (long due = began; due < deadline; due = began + sent.get() * 1_000_000_000L / rate) {
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            slots.acquire();
            sendOneAsync(due, slots);
        }
        slots.acquire(IN_FLIGHT_MAX);
    }

    private void sendOneBlocking() {
        int number = sent.getAndIncrement();
        long due = System.nanoTime();
        try {
            client.send(makeBody(number, due));
            acked.add(number, due);
        } catch (Exception failure) {
            firstFailure.compareAndSet(null, failure);
        }
    }

    private void sendOneAsync(long due, Semaphore slots) {
        int number = sent.getAndIncrement();
        Consumer<Throwable> callback = failure -> {
            if (failure == null) {
                acked.add(number, due);
            } else {
                firstFailure.compareAndSet(null, failure);
                room.release();
            }
            slots.release();
        };
        try {
            client.sendAsync(makeBody(number, due), callback);
        } catch (Exception failure) {
            callback.accept(failure);
        }
    }

    private byte[] makeBody(int number, long due) {
        int from = number % (RANDOM_BYTES.length / BODY_BYTES) * BODY_BYTES;
        byte[] body = Arrays.copyOfRange(RANDOM_BYTES, from, from + BODY_BYTES);
        ByteBuffer.wrap(body).putLong(id).putInt(number).putLong(due);
        return body;
    }

    /** Ignores the messages of other measurements. */
    void receive(ByteBuffer body) {
        if (body.remaining() == BODY_BYTES && body.getLong() == id && delivered.add(body.getInt(), body.getLong())) {
            room.release();
        }
    }

    boolean isComplete() {
        return acked.count() == sent.get() && delivered.count() == sent.get();
    }

    /** Returns the figures once the consumer has every message, or has got none for `idleSeconds`. */
    Map<String, Object> finish(double idleSeconds) throws InterruptedException {
        long ended = System.nanoTime();
        int backlog = acked.countAbsentFrom(delivered);
        while (acked.countAbsentFrom(delivered) > 0
                && System.nanoTime() - Math.max(ended, delivered.lastNanos()) < idleSeconds * 1e9) {
            Thread.sleep(5);
        }
        Map<String, Object> report = new LinkedHashMap<>();
        report.put("acked", acked.count());
        report.put("acked_per_s", rateUntil(acked, ended));
        report.put("delivered_per_s", rateUntil(delivered, Math.max(ended, delivered.lastNanos())));
        report.put("backlog", backlog);
        report.put("undelivered", acked.countAbsentFrom(delivered));
        report.put("errors", sent.get() - acked.count());
        report.put("first_error", firstFailure.get());
        acked.putPercentiles(report, "");
        delivered.putPercentiles(report, "delivery_");
        return report;
    }

    private long rateUntil(Tally tally, long nanos) {
        return Math.round(tally.count() * 1e9 / (nanos - began));
    }
}
