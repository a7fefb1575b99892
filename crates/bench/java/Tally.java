import java.util.Arrays;
import java.util.BitSet;
import java.util.Map;

/** The messages that have reached one stage, acknowledgement or delivery, with their latencies. */
final class Tally {
    private final BitSet numbers = new BitSet();
    private long[] latencies = new long[1 << 16];
    private int count;
    private long lastNanos;

    /** Counts a message. Returns false if it is counted already. */
    boolean add(int number, long dueNanos) {
        long now = System.nanoTime();
        synchronized (this) {
            if (numbers.get(number)) {
                return false;
            }
            numbers.set(number);
            if (count == latencies.length) {
                latencies = Arrays.copyOf(latencies, 2 * count);
            }
            latencies[count++] = now - dueNanos;
            lastNanos = now;
            return true;
        }
    }

    synchronized int count() {
        return count;
    }

    synchronized long lastNanos() {
        return lastNanos;
    }

    private synchronized BitSet copyNumbers() {
        return (BitSet) numbers.clone();
    }

    int countAbsentFrom(Tally other) {
        BitSet absent = copyNumbers();
        absent.andNot(other.copyNumbers());
        return absent.cardinality();
    }

    /** Adds nothing if there is no message. */
    synchronized void putPercentiles(Map<String, Object> report, String prefix) {
        if (count > 0) {
            Arrays.sort(latencies, 0, count);
            report.put(prefix + "p50_us", latencies[count / 2] / 1000);
            report.put(prefix + "p99_us", latencies[(int) (count * 0.99)] / 1000);
            report.put(prefix + "p999_us", latencies[(int) (count * 0.999)] / 1000);
        }
    }
}
