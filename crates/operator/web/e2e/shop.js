// Fills a cluster with the topics, messages and consumers of a small shop, some of which are in trouble.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { waitUntil } from "./cluster.js";

export const [SEND, COMMIT_OFFSET, HEARTBEAT, SEND_BACK] = [310, 15, 34, 36];
export const HOSTILE = `=1+1<img src=x onerror=alert(1)>"'</td><script>alert(1)</script>\x1b[2J\u202egnp.exe${"W".repeat(170)}`;
export const LONG_TOPIC = `%|${"W".repeat(125)}`;

/** @param {import("./cluster.js").Cluster} cluster @param {number} topics @param {number} messages */
export async function fillShop(cluster, topics, messages) {
  for (const topic of ["Orders", "Payments", "Clicks", LONG_TOPIC]) await cluster.api("POST", "/topics", { topic, queues: 4 });
  for (const group of ["billing", "shipping", "analytics"]) await cluster.api("POST", "/groups", { group });
  await cluster.api("POST", "/groups/billing/offsets/reset", { topic: "Orders", to: "first" });
  await cluster.api("POST", "/groups/analytics/offsets/reset", { topic: "Clicks", to: "first" });
  const orders = Array.from({ length: 600 }, (_, at) => {
    const body = { order: 1000 + at, item: ["espresso", "green tea", "cocoa"][at % 3], amount: 3 + (at % 40) };
    return JSON.stringify({ body, tag: at % 4 ? "new" : "paid", keys: [`order-${body.order}`], properties: { amount: body.amount } });
  });
  writeFileSync(join(cluster.dir, "orders"), orders.join("\n"));
  await cluster.run("message", "send", "Orders", "--file", join(cluster.dir, "orders"), "--format", "json", "--namesrv", cluster.nameServer);
  await cluster.api("POST", "/groups/shipping/offsets/reset", { topic: "Orders", to: "last" });
  await cluster.createTopics(0, topics);
  while ((await cluster.api("GET", "/topics/Clicks")).messages < messages) {
    for (const broker of [0, 1, 2]) {
      await cluster.run("bench", "--addr", `127.0.0.1:${cluster.clientPort(broker)}`, "--topic", "Clicks", "--queues", "4", "--connections", "4", "--warmup", "0", "--seconds", "1");
    }
  }
  const clients = [await cluster.client(), await cluster.client(), await cluster.client()];
  /** Returns the message's physical offset.
   * @param {string} topic @param {Record<string, string>} properties @param {string} body */
  const send = async (topic, properties, body) => {
    const i = Object.entries(properties).map(([name, value]) => `${name}\x01${value}\x02`).join("");
    const fields = { a: "shop", b: topic, c: "TBW102", d: 1, e: 0, f: properties.TRAN_MSG ? 4 : 0, g: Date.now(), h: 0, i };
    return parseInt((await clients[0](SEND, fields, body)).msgId.slice(16), 16);
  };
  await send(LONG_TOPIC, { TAGS: HOSTILE, KEYS: HOSTILE, [HOSTILE]: HOSTILE }, HOSTILE);
  await clients[0](COMMIT_OFFSET, { consumerGroup: "shipping", topic: "Payments", queueId: 0, commitOffset: 30 });
  for (let at = 0; at < 30; at++) {
    const offset = await send("Payments", { UNIQ_KEY: `7F00000100A1${at}`, TAGS: "card", KEYS: `order-${1000 + at}` }, JSON.stringify({ order: 1000 + at, paid: true }));
    await clients[0](SEND_BACK, { group: "shipping", offset, delayLevel: at < 27 ? -1 : 18 });
    await send("Payments", { UNIQ_KEY: `7F00000100B2${at}`, TRAN_MSG: "true", PGROUP: "checkout" }, "refund");
    await send("Orders", { UNIQ_KEY: `7F00000100C3${at}`, TIMER_DELAY_SEC: String(3600 + 60 * at) }, "reminder");
  }
  const consumers = [["10.0.0.17@4711", "shipping", "Orders", "*"], ["10.0.0.18@52", "mail", "Payments", "card"], [HOSTILE, "mail", "Payments", "cash"]];
  const sendHeartbeats = () => Promise.all(consumers.map(([clientID, groupName, topic, subString], at) => {
    const consumer = { groupName, consumeType: "CONSUME_PASSIVELY", messageModel: "CLUSTERING", subscriptionDataSet: [{ topic, subString, expressionType: "TAG", subVersion: at }] };
    return clients[at](HEARTBEAT, {}, JSON.stringify({ clientID, consumerDataSet: [consumer], producerDataSet: [] }));
  }));
  await sendHeartbeats();
  const heartbeats = setInterval(() => sendHeartbeats().catch(() => {}), 30_000).unref();
  await waitUntil("the findings", async () => JSON.stringify(await cluster.api("GET", "/overview")).includes("Consumer group billing"));
  return () => clearInterval(heartbeats);
}
