package raftmq.compat;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.SplittableRandom;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionService;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.exception.RemotingException;

/**
 * Fills a topic in steps and reads it back, for scripts/compat/archive.
 *
 * <p>The arguments are NAMESRV TOPIC MIB STEPS. Each line of input is "send STEP MILLISECONDS" or
 * "read STEP", and gets a line that begins with "ok" or "failed".
 */
@SuppressWarnings("deprecation") // Only the old pull consumer shows the status of each pull.
public final class History {
    private static final int BODY_BYTES = 32 << 10;
    private static final int BATCH = 32;
    private static final int RETRY_PAUSE_MS = 200;

    private final DefaultMQProducer producer = new DefaultMQProducer("history-writer");
    private final DefaultMQPullConsumer consumer = new DefaultMQPullConsumer("history-reader");
    private final AtomicLong retries = new AtomicLong();
    private final AtomicLong duplicates = new AtomicLong();

    /** The messages of one queue. They are numbered, and each is sent once the one before is acknowledged. */
    private final class Sequence {
        final MessageQueue queue;
        final long[] acknowledgedOffsets;
        int sent;
        int read;
        long nextOffset;

        Sequence(MessageQueue queue, int messages) {
            this.queue = queue;
            this.acknowledgedOffsets = new long[messages];
        }

        /** Returns the number, followed by incompressible bytes that no other message has. */
        byte[] body(int number) {
            SplittableRandom random = new SplittableRandom((long) queue.getQueueId() << 32 | number);
            ByteBuffer body = ByteBuffer.allocate(BODY_BYTES).putLong(number);
            while (body.hasRemaining()) {
                body.putLong(random.nextLong());
            }
            return body.array();
        }

        int send(int end, long millis) throws Exception {
            long interval = millis * 1_000_000 / (end - sent);
            for (long due = System.nanoTime(); sent < end; sent++, due += interval) {
                Thread.sleep(Math.max(0, due - System.nanoTime()) / 1_000_000);
                Message message = new Message(queue.getTopic(), body(sent));
                SendResult result;
                do {
                    result = retry(() -> producer.send(message, queue));
                } while (result.getSendStatus() != SendStatus.SEND_OK);
                acknowledgedOffsets[sent] = result.getQueueOffset();
            }
            return sent;
        }

        int read(int end) throws Exception {
            while (read < end) {
                PullResult result = retry(() -> consumer.pull(queue, "*", nextOffset, BATCH));
                require(result.getPullStatus() != PullStatus.OFFSET_ILLEGAL, result);
                require(result.getMinOffset() == 0, result);
                if (result.getPullStatus() == PullStatus.FOUND) {
                    result.getMsgFoundList().forEach(this::check);
                }
                require(result.getNextBeginOffset() == nextOffset, result);
            }
            return read;
        }

        void check(MessageExt message) {
            int number = (int) ByteBuffer.wrap(message.getBody()).getLong();
            require(message.getQueueOffset() == nextOffset, "got the offset " + message.getQueueOffset());
            require(Arrays.equals(message.getBody(), body(number)), "the body has changed");
            boolean isAcknowledged = read < sent && acknowledgedOffsets[read] == nextOffset;
            // Any other offset can only have a copy from a send whose answer was lost.
            require(isAcknowledged ? number == read : number <= read, "out of order: message " + number);
            if (isAcknowledged) {
                read++;
            } else {
                duplicates.incrementAndGet();
            }
            nextOffset++;
        }

        void require(boolean holds, Object problem) {
            if (!holds) {
                throw new IllegalStateException(queue + " at offset " + nextOffset + ": " + problem);
            }
        }
    }

    /** Repeats a request until it succeeds. The script limits the time. */
    private <T> T retry(Callable<T> request) throws Exception {
        while (true) {
            try {
                return request.call();
            } catch (MQBrokerException | MQClientException | RemotingException error) {
                System.err.println(error);
                retries.incrementAndGet();
                Thread.sleep(RETRY_PAUSE_MS);
            }
        }
    }

    private void run(String nameServers, String topic, long mib, int steps) throws Exception {
        producer.setNamesrvAddr(nameServers);
        producer.setCompressMsgBodyOverHowmuch(Integer.MAX_VALUE);
        producer.start();
        consumer.setNamesrvAddr(nameServers);
        consumer.start();
        List<MessageQueue> queues = retry(() -> producer.fetchPublishMessageQueues(topic));
        int messages = (int) ((mib << 20) / BODY_BYTES / queues.size());
        List<Sequence> sequences = new ArrayList<>();
        queues.forEach(queue -> sequences.add(new Sequence(queue, messages)));
        CompletionService<Integer> tasks = new ExecutorCompletionService<>(Executors.newCachedThreadPool());
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] words = input.nextLine().split(" ");
            int end = messages * Integer.parseInt(words[1]) / steps;
            for (Sequence sequence : sequences) {
                tasks.submit(() -> words[0].equals("send")
                        ? sequence.send(end, Long.parseLong(words[2]))
                        : sequence.read(end));
            }
            long total = 0;
            for (int i = 0; i < sequences.size(); i++) {
                total += tasks.take().get();
            }
            System.out.printf("ok, %d messages, %s retries, %s duplicates%n", total, retries, duplicates);
        }
    }

    public static void main(String[] args) {
        try {
            new History().run(args[0], args[1], Long.parseLong(args[2]), Integer.parseInt(args[3]));
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.out.println("failed: " + error);
            System.exit(1);
        }
    }
}
