import java.io.PrintStream;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.StringJoiner;

/**
 * The application of `scripts/bench/run applications`. Its argument is RemotingClient, GrpcClient or
 * KafkaClient. It reads commands from standard input, so that one warm JVM serves many measurements, and
 * answers each with a line of JSON:
 *
 * <pre>
 * connect ADDRESS TOPIC       starts clients for an existing topic, and waits until messages pass; later
 *                             loads use these clients, and the same command returns to them at once
 * blocking THREADS SECONDS    each thread waits for the acknowledgement of its send
 * async IN_FLIGHT SECONDS     one thread keeps this many sends in flight
 * sustained UNREAD SECONDS    one thread sends, and waits while this many messages have not been consumed
 * rate PER_SECOND SECONDS     one thread sends on a fixed schedule
 * close                       stops all clients
 * </pre>
 */
public final class Load {
    /** Messages must pass within this time after `connect`. A replica may have to join first. */
    private static final int CONNECT_SECONDS = 60;
    /** The wait for a delivery ends after this time. RocketMQ checks its held pulls every 5 s. */
    private static final int IDLE_SECONDS = 6;
    /** A probe sends this many messages, which is enough for each queue to get one. */
    private static final int PROBE_MESSAGES = 16;

    private final Class<? extends Client> library;
    private final Map<String, Client> clients = new HashMap<>();
    private Client client;
    private volatile Measurement current = new Measurement(null, 0);

    private Load(String name) throws ClassNotFoundException {
        library = Class.forName(name).asSubclass(Client.class);
    }

    public static void main(String[] arguments) {
        PrintStream answers = System.out;
        // Some libraries log to standard output.
        System.setOut(System.err);
        try (Scanner commands = new Scanner(System.in)) {
            Load load = new Load(arguments[0]);
            while (commands.hasNextLine()) {
                answers.println(toJson(load.execute(commands.nextLine().trim().split(" +"))));
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
            answers.println(toJson(Map.of("failure", failure)));
            Runtime.getRuntime().halt(1);
        }
        // The libraries' threads and shutdown hooks would wait for servers that may be gone.
        Runtime.getRuntime().halt(0);
    }

    private Map<String, Object> execute(String[] words) throws Exception {
        if (words.length == 3 && words[0].equals("connect")) {
            connect(words[1], words[2]);
        } else if (client == null) {
            throw new IllegalArgumentException("the first command must be: connect ADDRESS TOPIC");
        } else if (words[0].equals("close")) {
            for (Client open : clients.values()) {
                open.close();
            }
            clients.clear();
            client = null;
        } else if (words.length == 3) {
            return measure(words[0], Integer.parseInt(words[1]), Double.parseDouble(words[2]));
        } else {
            throw new IllegalArgumentException("expected: blocking|async|sustained|rate NUMBER SECONDS");
        }
        return Map.of();
    }

    private void connect(String address, String topic) throws Exception {
        client = clients.get(address + " " + topic);
        if (client != null) {
            return;
        }
        client = library.getDeclaredConstructor().newInstance();
        clients.put(address + " " + topic, client);
        client.connect(address, topic, body -> current.receive(body));
        long began = System.nanoTime();
        while (true) {
            current = new Measurement(client, 0);
            current.sendBlocking(PROBE_MESSAGES);
            Map<String, Object> probe = current.finish(1);
            if (current.isComplete()) {
                return;
            }
            if (System.nanoTime() - began > CONNECT_SECONDS * 1e9) {
                throw new IllegalStateException("messages do not pass through " + topic + ": " + probe);
            }
            Thread.sleep(200);
        }
    }

    private Map<String, Object> measure(String kind, int number, double seconds) throws InterruptedException {
        if (number <= 0 || !(seconds > 0)) {
            throw new IllegalArgumentException(kind + " needs two numbers above 0");
        }
        current = new Measurement(client, seconds);
        switch (kind) {
            case "blocking" -> current.sendBlocking(number);
            case "async" -> current.sendAsync(number);
            case "sustained" -> current.sendSustained(number, IDLE_SECONDS);
            case "rate" -> current.sendAtRate(number);
            default -> throw new IllegalArgumentException("unknown load: " + kind);
        }
        return current.finish(IDLE_SECONDS);
    }

    private static String toJson(Map<String, Object> fields) {
        StringJoiner json = new StringJoiner(", ", "{", "}");
        fields.forEach((name, value) -> {
            String text = String.valueOf(value).replaceAll("[\\p{Cntrl}\"\\\\]+", " ");
            json.add('"' + name + "\": " + (value instanceof Throwable ? '"' + text + '"' : text));
        });
        return json.toString();
    }
}
