package example;

import com.github.dockerjava.api.command.InspectContainerResponse;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import org.testcontainers.containers.ContainerLaunchException;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.wait.strategy.Wait;

/** One RaftMQ node behind random ports. Copy this class into your tests. */
public class RaftMqContainer extends GenericContainer<RaftMqContainer> {
    private static final int NAME_SERVER_PORT = 9876;
    private static final int CLIENT_PORT = 10911;
    private static final int HTTP_PORT = 8081;

    public RaftMqContainer() {
        super(System.getProperty("raftmq.image", "localhost/raftmq:0.5.0"));
        withCommand("dev");
        withExposedPorts(NAME_SERVER_PORT, CLIENT_PORT, HTTP_PORT);
        // The ports open before the topics exist.
        waitingFor(Wait.forLogMessage("RaftMQ runs.*", 1));
    }

    /** Creates topics at the start, such as {@code Orders} or {@code Payments:4:fifo}. */
    public RaftMqContainer withTopics(String... topics) {
        return withEnv("RAFTMQ_DEV_TOPICS", String.join(",", topics));
    }

    /** Creates consumer groups at the start, such as {@code billing} or {@code ledger:fifo}. */
    public RaftMqContainer withGroups(String... groups) {
        return withEnv("RAFTMQ_DEV_GROUPS", String.join(",", groups));
    }

    public String getNamesrvAddr() {
        return mappedAddress(NAME_SERVER_PORT);
    }

    public String getGrpcEndpoints() {
        return mappedAddress(HTTP_PORT);
    }

    /** Returns the URL of the HTTP API. The web UI is below it, at {@code /ui}. */
    public String getHttpUrl() {
        return "http://" + mappedAddress(HTTP_PORT);
    }

    /** Tells the node its mapped port, because remoting clients get the broker's address from it. */
    @Override
    protected void containerIsStarted(InspectContainerResponse container) {
        HttpRequest request = HttpRequest.newBuilder(URI.create(getHttpUrl() + "/dev/advertise"))
            .PUT(HttpRequest.BodyPublishers.ofString(mappedAddress(CLIENT_PORT)))
            .timeout(Duration.ofSeconds(30))
            .build();
        try {
            var response = HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
            if (response.statusCode() != 200) {
                throw new ContainerLaunchException("RaftMQ refuses its mapped address: " + response.body());
            }
        } catch (IOException error) {
            throw new ContainerLaunchException("no answer from " + request.uri(), error);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
            throw new ContainerLaunchException("interrupted while RaftMQ starts", error);
        }
    }

    private String mappedAddress(int port) {
        return getHost() + ":" + getMappedPort(port);
    }
}
