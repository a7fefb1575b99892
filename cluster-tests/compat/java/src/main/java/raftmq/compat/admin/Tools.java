package raftmq.compat.admin;

import java.io.PrintStream;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Sends the requests of rocketmq-exporter and rocketmq-dashboard in their order, and prints the values that these tools read from
 * the replies. Neither tool is published as a library.
 */
final class Tools {
    /**
     * The keys of the broker's runtime info that both tools need. They fail if a key is missing or its value has another format.
     */
    private static final List<String> RUNTIME = List.of("bootTimestamp", "brokerVersionDesc", "commitLogDirCapacity",
        "commitLogDiskRatio", "commitLogMaxOffset", "commitLogMinOffset", "dispatchBehindBytes", "dispatchMaxBuffer",
        "earliestMessageTimeStamp", "getFoundTps", "getMessageEntireTimeMax", "getMissTps", "getTotalTps", "msgGetTotalTodayMorning",
        "msgGetTotalTodayNow", "msgGetTotalYesterdayMorning", "msgPutTotalTodayMorning", "msgPutTotalTodayNow",
        "msgPutTotalYesterdayMorning", "pageCacheLockTimeMills", "pullThreadPoolQueueCapacity", "pullThreadPoolQueueHeadWaitTimeMills",
        "pullThreadPoolQueueSize", "putMessageAverageSize", "putMessageDistributeTime", "putMessageEntireTimeMax",
        "putMessageSizeTotal", "putMessageTimesTotal", "putTps", "queryThreadPoolQueueCapacity",
        "queryThreadPoolQueueHeadWaitTimeMills", "queryThreadPoolQueueSize", "remainHowManyDataToFlush",
        "remainTransientStoreBufferNumbs", "runtime", "sendThreadPoolQueueCapacity", "sendThreadPoolQueueHeadWaitTimeMills",
        "sendThreadPoolQueueSize", "startAcceptSendRequestTimeStamp");

    private final DefaultMQAdminExt admin;
    private final Map<String, String> scene;
    private final PrintStream out;

    private Tools(DefaultMQAdminExt admin, Map<String, String> scene, PrintStream out) {
        this.admin = admin;
        this.scene = scene;
        this.out = out;
    }

    static boolean has(String name) {
        return name.equals("exporter") || name.equals("dashboard");
    }

    static void run(String name, String nameServers, Map<String, String> scene, PrintStream out) throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt();
        admin.setNamesrvAddr(nameServers);
        admin.setInstanceName(name);
        admin.start();
        try {
            Tools tools = new Tools(admin, scene, out);
            if (name.equals("exporter")) {
                tools.exporter();
            } else {
                tools.dashboard();
            }
        } finally {
            admin.shutdown();
        }
    }

    /** Prints the result of a call, or its error code. */
    private void show(String what, Callable<Object> call) {
        Object found;
        try {
            found = call.call();
        } catch (MQBrokerException refused) {
            found = "code " + refused.getResponseCode();
        } catch (MQClientException refused) {
            found = "code " + refused.getResponseCode();
        } catch (Exception failed) {
            found = failed;
        }
        out.println(what + ": " + found);
    }

    /** Replaces the numbers in a text by N, to compare formats. Missing times and rates of a new broker do not matter. */
    private static String shape(String text) {
        if (text == null) {
            return "MISSING";
        }
        return text.replaceAll("-?[0-9]+(\\.[0-9]+)?([eE]-?[0-9]+)?", "N").replaceAll("N [KMGT]?i?B\\b", "N B")
            .replaceAll("N( N)+", "N").replaceAll("null|(\\[[^]]*\\]:N ?)+", "times").trim();
    }

    private static Object sorted(Collection<String> names) {
        return new TreeSet<>(names);
    }

    private void runtimeInfo(String broker) {
        RUNTIME.forEach(key -> show(key, () -> shape(admin.fetchBrokerRuntimeStats(broker).getTable().get(key))));
    }

    /** Prints true if the broker has recent statistics for a key. */
    private void counted(String broker, String name, String key) {
        show(name + " of " + key, () -> {
            var data = admin.viewBrokerStatsData(broker, name, key);
            return data.getStatsMinute() != null && data.getStatsHour() != null && data.getStatsDay() != null
                && data.getStatsMinute().getTps() >= 0;
        });
    }

    private void exporter() throws Exception {
        String broker = scene.get("BROKER");
        String cluster = scene.get("CLUSTER");
        show("cluster", () -> admin.examineBrokerClusterInfo().getClusterAddrTable());
        for (String topic : new TreeSet<>(admin.fetchAllTopicList().getTopicList())) {
            boolean shown = topic.contains("Scene");
            try {
                admin.examineTopicRouteInfo(topic);
                var queues = admin.examineTopicStats(topic).getOffsetTable();
                var groups = admin.queryTopicConsumeByWho(topic).getGroupList();
                if (shown) {
                    // The groups of a retry topic depend on the time at which its consumer stopped.
                    out.println(topic + ": " + queues.size() + " queues" + (topic.startsWith("%") ? "" : ", groups " + sorted(groups)));
                }
            } catch (Exception failed) {
                // The topic has no queue with messages.
                if (shown) {
                    out.println(topic + ": " + failed.getClass().getSimpleName());
                }
            }
        }
        String topic = scene.get("TOPIC");
        for (String group : List.of(scene.get("GROUP"), scene.get("GONE"))) {
            show("lag of " + group, () -> admin.examineConsumeStats(group, topic).computeTotalDiff());
            show("consumers of " + group, () -> {
                var connection = admin.examineConsumerConnectionInfo(group);
                return connection.getConnectionSet().size() + " " + connection.getConsumeType() + " " + connection.getMessageModel();
            });
            counted(broker, "GROUP_GET_NUMS", topic + "@" + group);
            counted(broker, "GROUP_GET_SIZE", topic + "@" + group);
            counted(broker, "SNDBCK_PUT_NUMS", topic + "@" + group);
        }
        show("producers", () -> admin.examineProducerConnectionInfo(scene.get("PRODUCERS"), topic).getConnectionSet().size());
        show("state", () -> admin.getConsumerRunningInfo(scene.get("GROUP"), scene.get("CLIENT"), false).getStatusTable().keySet());
        counted(broker, "TOPIC_PUT_NUMS", topic);
        counted(broker, "TOPIC_PUT_SIZE", topic);
        counted(broker, "BROKER_PUT_NUMS", cluster);
        counted(broker, "BROKER_GET_NUMS", cluster);
        runtimeInfo(broker);
    }

    private void dashboard() throws Exception {
        String broker = scene.get("BROKER");
        String topic = scene.get("TOPIC");
        String group = scene.get("GROUP");
        // The pages about the cluster.
        show("brokers", () -> admin.examineBrokerClusterInfo().getBrokerAddrTable().keySet());
        runtimeInfo(broker);
        show("settings", () -> {
            var settings = admin.getBrokerConfig(broker);
            var shown = new TreeMap<String, Object>();
            for (String key : List.of("brokerName", "brokerClusterName", "autoCreateTopicEnable", "brokerPermission")) {
                shown.put(key, settings.get(key));
            }
            return shown;
        });
        // The pages about topics.
        show("topics", () -> admin.fetchAllTopicList().getTopicList().contains(topic));
        show("route", () -> admin.examineTopicRouteInfo(topic).getQueueDatas());
        show("stats", () -> new TreeMap<>(offsets(admin.examineTopicStats(topic).getOffsetTable())));
        show("topic", () -> admin.examineTopicConfig(broker, topic).getReadQueueNums());
        show("its groups", () -> sorted(admin.queryTopicConsumeByWho(topic).getGroupList()));
        // The pages about groups.
        show("groups", () -> admin.getAllSubscriptionGroup(broker, 3000).getSubscriptionGroupTable().containsKey(group));
        show("group", () -> admin.examineSubscriptionGroupConfig(broker, group).getRetryMaxTimes());
        show("progress", () -> admin.examineConsumeStats(group).computeTotalDiff());
        show("clients", () -> admin.examineConsumerConnectionInfo(group).getSubscriptionTable().keySet().contains(topic));
        show("client", () -> admin.getConsumerRunningInfo(group, scene.get("CLIENT"), true).getJstack() != null);
        show("producers", () -> admin.examineProducerConnectionInfo(scene.get("PRODUCERS"), topic).getConnectionSet().size());
        // The pages about messages.
        show("by key", () -> admin.queryMessage(topic, "key-3", 64, 0, Long.MAX_VALUE).getMessageList().size());
        show("by id", () -> {
            MessageExt message = admin.viewMessage(topic, scene.get("MSGID"));
            return message.getKeys() + " " + admin.messageTrackDetail(message).size();
        });
        show("from a time on", () -> {
            long sum = 0;
            for (var queue : admin.examineTopicStats(topic).getOffsetTable().keySet()) {
                sum += admin.searchOffset(queue, 0) + admin.minOffset(queue) + admin.maxOffset(queue);
            }
            return sum;
        });
        counted(broker, "TOPIC_PUT_NUMS", topic);
        counted(broker, "GROUP_GET_NUMS", topic + "@" + group);
    }

    private static Map<String, String> offsets(Map<?, ?> table) {
        var all = new TreeMap<String, String>();
        table.forEach((queue, offsets) -> all.put(queue.toString(), offsets.toString().replaceAll("lastUpdateTimestamp=[0-9]+", "")));
        return all;
    }
}
