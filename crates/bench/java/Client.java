import java.nio.ByteBuffer;
import java.util.function.Consumer;

/** A producer and a consumer group of one topic, from an official library. */
interface Client {
    /** Starts both. The listener gets the body of each consumed message, on any thread. */
    void connect(String address, String topic, Consumer<ByteBuffer> listener) throws Exception;

    /** Returns when the message is acknowledged. */
    void send(byte[] body) throws Exception;

    /** The callback gets null for an acknowledgement, or else the failure. */
    void sendAsync(byte[] body, Consumer<Throwable> callback) throws Exception;

    void close() throws Exception;
}
