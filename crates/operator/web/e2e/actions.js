// Takes every action through its form and its confirmation.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { waitUntil } from "./cluster.js";
import { HOSTILE } from "./shop.js";

/** @typedef {import("./browser.js").Tab} Tab @typedef {import("./cluster.js").Cluster} Cluster */

/** @param {Tab} tab @param {Cluster} cluster */
export async function checkActions(tab, cluster) {
  const [{ page }, name] = [tab, tab.mode.name];
  await tab.visit("/ui/topics", "Create a topic");
  await tab.submit("Create a topic", { topic: name, queues: "2" });
  await tab.confirm("with 2 queues on each broker", `The topic ${name} is created on broker-a, broker-b, broker-c`);
  await tab.visit(`/ui/topics/${name}?view=settings`, "Change the topic");
  await tab.submit("Change the topic", { write_queues: "1", "retention.kind": "duration", "retention.amount": "1", "retention.unit": "h" });
  await tab.confirm("1 write queue", "retention.ms=3600000");
  await tab.visit(`/ui/topics/${name}/messages`, "Send a message");
  await tab.submit("Send a message", { body: `${HOSTILE}\nline 2`, tag: "t", properties: "a=1" });
  await tab.confirm("Send a message to the topic", "is stored. Its queue is");
  await waitUntil("the message", async () => (await cluster.api("GET", `/topics/${name}/messages`)).items[0].body === `${HOSTILE}\nline 2`);
  await page.reload();
  const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Download CSV" }).click()]);
  assert(readFileSync(await download.path(), "utf8").includes(`"'=1+1<img`));

  await tab.visit("/ui/groups", "Create a consumer group");
  await tab.submit("Create a consumer group", { group: name });
  await tab.confirm("Create the consumer group", `The consumer group ${name} is created`);
  const settings = `/ui/groups/${name}?view=settings`;
  await tab.visit(settings, "Copy offsets");
  await tab.submit("Copy offsets from another consumer group", { source: "shipping", topic: "Orders" });
  await tab.confirm("by those of shipping", "has the offsets of shipping");
  await tab.submit("Reset offsets", { topic: "Orders", "to.kind": "first" });
  await tab.confirm("The consumer group gets 600 messages again", "The offsets are reset");
  await tab.visit(settings, "Change the consumer group");
  await tab.submit("Change the consumer group", { enabled: "false" });
  await tab.confirm("it gets no messages", "is changed on");
  await tab.visit(`/ui/groups/${name}`, `Consumer group ${name} is disabled`);
  await tab.visit(settings, "Delete the consumer group");
  await tab.press("Delete the consumer group");
  await page.getByRole("link", { name: "Cancel" }).click();
  await tab.press("Delete the consumer group");
  await tab.confirm("with its offsets", "is deleted on");
  await cluster.api("POST", `/topics/${name}/messages`, { body: "later", delay: "3h" });
  await tab.visit(`/ui/delayed-messages?topic=${name}`, "Cancel the delayed messages");
  await tab.press("Cancel the delayed messages");
  await tab.confirm("cannot be undone", "Cancelled 1 message");
  await tab.visit(`/ui/topics/${name}?view=settings`, "Delete the topic");
  await tab.press("Delete the topic");
  await tab.confirm("cannot be undone", "is deleted on");

  await tab.visit("/ui/groups/shipping/dead-letters", "Resend all");
  await tab.press("Resend broker-a/0/20");
  await tab.confirm("the dead letter broker-a/0/20", "Resent 1 dead letter.");
  for (const offset of [21, 22]) await page.getByLabel(`Select broker-a/0/${offset}`).check();
  await tab.press("Resend the selected");
  await tab.confirm("2 dead letters", "Resent 2 dead letters.");
  await tab.press("Resend all");
  await tab.confirm("all dead letters", /Resent (24|0) dead letters, and skipped (3|27)/);

  await tab.visit("/ui/transactions", "checkout");
  await tab.press(/^Commit/);
  await tab.confirm("Consumers get its message", "is committed");
  await tab.press(/^Roll back broker-a\/2\d/);
  await tab.confirm("never get its message", "is rolled back");

  await tab.visit("/ui/settings?search=retention", "Change a setting");
  await tab.submit("Change a setting", { key: "retention_hours", value: "soon" });
  await tab.expect("expected");
  await tab.fill(page.locator("form.fields"), { value: "48" });
  await tab.press("Continue");
  await tab.confirm("Set retention_hours to 48", "retention_hours is 48");

  await tab.visit("/ui/brokers/broker-b", "Make leader");
  await tab.press(/^Make leader/);
  await tab.confirm("the leader of broker-b", /Node \d leads broker-b/);
  await tab.visit("/ui", "Move leadership off");
  await tab.press(/^Move leadership off/);
  await tab.confirm("Move the leadership of all brokers", "no longer leads");
}

/** Adds the node `first`, replaces it by the next one, and removes that.
 * @param {Tab} tab @param {Cluster} cluster @param {number} first */
export async function checkMembers(tab, cluster, first) {
  const second = first + 1;
  /** @param {string} expected each further member as NODE:VOTES */
  const waitFor = async (expected) => {
    /** @type {() => Promise<{ node: number, votes: boolean }[]>} */
    const members = async () => (await cluster.api("GET", "/brokers/broker-a")).members.slice(3);
    await waitUntil(`the members ${expected}`, async () => (await members()).map(({ node, votes }) => `${node}:${votes}`).join() === expected).catch(async (error) => {
      assert.fail(`${error}: ${JSON.stringify(await cluster.api("GET", "/brokers/broker-a"))}`);
    });
    await tab.visit("/ui/brokers/broker-a", "Members");
  };
  await waitFor("");
  await tab.submit("Add a member", { node: String(first), role: "voter" });
  await tab.confirm("a voter of broker-a", `Node ${first} has not joined yet`);
  const stops = [cluster.join(first)];
  await waitFor(`${first}:true`);
  await tab.press(`Demote node ${first}`);
  await tab.confirm("does not vote", "has accepted");
  await waitFor(`${first}:false`);
  await tab.press(`Promote node ${first}`);
  await tab.confirm("a voter of broker-a", "has accepted");
  await waitFor(`${first}:true`);
  await tab.submit("Replace a member", { replaces: String(first), node: String(second) });
  await tab.confirm(`Replace node ${first}`, `Node ${first} will leave the broker group after`);
  stops.push(cluster.join(second));
  await waitFor(`${second}:true`);
  await tab.press(`Remove node ${second}`);
  await tab.confirm("You can stop the node once", "has accepted");
  await waitFor("");
  await tab.submit("Remove a node by its number", { node: String(second) });
  await tab.confirm(`Remove node ${second}`, "has accepted");
  stops.forEach((stop) => stop());
}

/** Creates a user, logs in as that user, and deletes it.
 * @param {Tab} tab @param {Cluster} cluster */
export async function checkUsers(tab, cluster) {
  const [{ page }, user] = [tab, tab.mode.name];
  const [admin, adminSecret] = String(cluster.environment.RAFTMQ_CLIENT_TOKEN).split(":");
  /** @param {string} path @param {string} name @param {string} secret */
  const logIn = async (path, name, secret) => {
    await tab.visit(path, "Log in");
    await tab.fill(page.locator("form"), { name, secret });
    await tab.press("Log in");
  };
  await logIn("/ui/users", admin, "wrong secret");
  await tab.expect("The user or the secret is wrong");
  await logIn("/ui/users", admin, adminSecret);
  await tab.submit("Create a user", { name: user, secret: "a long secret", role: "operate" });
  await tab.confirm("a new secret; role operate", `The user ${user} is stored`);
  await tab.submit("Change the user", { role: "view", allow: "Topic:Orders=Sub\nGroup:billing=Sub" });
  await tab.confirm("role view", "allow Topic:Orders=Sub");
  await tab.pressInMenu("Log out");

  await logIn("/ui", user, "a long secret");
  await tab.expect("Nodes");
  assert.equal(await page.getByText(/Move leadership|Audit log/).count(), 0);
  await tab.visit("/ui/topics/TBW102/messages", "lacks the permission");
  await tab.pressInMenu("Log out");

  await logIn(`/ui/users/${user}`, admin, adminSecret);
  await tab.press("Delete the user");
  await tab.confirm("close its connections", "is deleted");
  await tab.visit(`/ui/audit?search=${user}`, `DeleteUser: Delete the user ${user}`);
}
