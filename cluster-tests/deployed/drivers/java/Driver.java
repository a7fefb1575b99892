import com.google.gson.Gson;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;

/** The protocol of cluster-tests/deployed/README.md, which the drivers of both Java clients speak. */
abstract class Driver {
    static final int LISTENER_THREADS = 16;
    private static final Gson JSON = new Gson();

    /** A driver with filters is a consumer, and one without them is a producer. */
    static final class Settings {
        String address;
        String group;
        String instance;
        List<String> topics;
        Map<String, String> filters;
        boolean orderly;
        boolean fromFirst;
        int retries;
    }

    static final class Request {
        String op;
        long id;
        boolean ok;
        String topic;
        String tag;
        String name;
        String messageGroup;
        int shard;
        long deliverAtMs;
        String transaction;
    }

    private final Map<Long, CompletableFuture<Boolean>> questions = new ConcurrentHashMap<>();
    private final AtomicLong lastQuestion = new AtomicLong();

    abstract AutoCloseable startProducer(Settings settings) throws Exception;

    abstract AutoCloseable startConsumer(Settings settings) throws Exception;

    abstract void send(Request request) throws Exception;

    /** Reports a delivery or the check of a transaction, and waits for the answer. */
    final boolean ask(String event, byte[] body) {
        long id = lastQuestion.incrementAndGet();
        CompletableFuture<Boolean> answer = new CompletableFuture<>();
        questions.put(id, answer);
        print(Map.of("event", event, "id", id, "name", new String(body, StandardCharsets.UTF_8)));
        return answer.join();
    }

    final void run(String argument) {
        Settings settings = JSON.fromJson(argument, Settings.class);
        CompletableFuture<Void> stop = new CompletableFuture<>();
        // A listener can need an answer before the start has returned.
        new Thread(() -> serve(stop)).start();
        try {
            AutoCloseable client = settings.filters == null ? startProducer(settings) : startConsumer(settings);
            print(Map.of("event", "started"));
            stop.join();
            client.close();
            Runtime.getRuntime().halt(0);
        } catch (Exception error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private void serve(CompletableFuture<Void> stop) {
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            Request request = JSON.fromJson(line, Request.class);
            switch (request.op) {
                case "send" -> new Thread(() -> sendAndReport(request)).start();
                case "answer" -> questions.remove(request.id).complete(request.ok);
                case "stop" -> stop.complete(null);
                default -> throw new IllegalArgumentException(line);
            }
        });
        Runtime.getRuntime().halt(1);
    }

    private void sendAndReport(Request request) {
        String error = "";
        try {
            send(request);
        } catch (Exception failure) {
            error = describe(failure);
        }
        print(Map.of("event", "sent", "id", request.id, "error", error));
    }

    private static String describe(Throwable error) {
        return error.getCause() == null ? error.toString() : error + " <- " + describe(error.getCause());
    }

    private static void print(Map<String, Object> line) {
        System.out.println(JSON.toJson(line));
    }
}
