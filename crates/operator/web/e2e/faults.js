// Checks that pages and commands show faults and keep working, and reports how long their answers take.
import assert from "node:assert/strict";
import { waitUntil } from "./cluster.js";

/** @typedef {import("./browser.js").Tab} Tab @typedef {import("./cluster.js").Cluster} Cluster */

const PAGES = ["", "/brokers/broker-a", "/topics", "/topics?search=99", "/topics/Orders", "/topics/Orders/messages", "/messages?key=order-1017",
  "/groups", "/groups/billing", "/groups/billing/dead-letters", "/delayed-messages", "/transactions", "/clients", "/settings"];
const COMMANDS = ["cluster overview", "topic list --limit 50", "topic show Orders", "group list", "group show billing", "message list Orders",
  "message search --key order-1017"];
const ROUNDS = 5;

/** Prints a row with the median and the longest time of pages and of commands. A command's time includes its start.
 * @param {string} situation @param {Tab} tab @param {Cluster} cluster @param {Promise<unknown>} [fault] */
export async function measure(situation, tab, cluster, fault) {
  /** @type {[number, string][][]} */
  const [pages, commands] = [[], []];
  /** @param {[number, string][]} times @param {string} name @param {() => Promise<unknown>} work */
  const time = async (times, name, work) => {
    const began = performance.now();
    await work();
    times.push([Math.round(performance.now() - began), name]);
  };
  for (let round = 0; round < ROUNDS; round++) {
    for (const path of PAGES) await time(pages, `/ui${path}`, async () => assert((await tab.page.request.get(`/ui${path}`)).ok(), path));
    for (const command of COMMANDS) await time(commands, command, () => cluster.run(...command.split(" "), "--addr", cluster.address(1)));
  }
  await fault;
  const cells = [pages, commands].map((times) => {
    times.sort(([one], [other]) => one - other);
    const [longest, name] = times[times.length - 1];
    return `${times[times.length >> 1][0]} | ${longest} (\`${name}\`)`;
  });
  console.log(`| ${situation} | ${cells.join(" | ")} |`);
}

/** Node 1 serves the pages throughout, and the open overview has to show each fault without a reload.
 * @param {Tab} tab @param {Cluster} cluster @param {string} screenshots */
export async function checkFaults(tab, cluster, screenshots) {
  const overview = () => cluster.run("cluster", "overview", "--addr", cluster.address(1));
  /** @param {string} text */
  const expectFinding = async (text) => {
    await tab.expect(text);
    assert((await overview()).includes(text), text);
  };
  const lead = async () => {
    for (const broker of ["broker-a", "broker-b", "broker-c"]) await waitUntil("the leader", () => cluster.api("PUT", `/brokers/${broker}/leader`, { node: 2 }));
  };
  const recover = () => waitUntil("all nodes", async () => !/Node \d|disk of/.test(await overview()));
  await tab.visit("/ui", "Brokers");
  await measure("all is well", tab, cluster);

  await lead();
  await measure("the leader of all brokers is killed", tab, cluster, cluster.trial("kill", "2"));
  await expectFinding("Node 2 is down");
  await measure("a node is down", tab, cluster);
  await cluster.trial("kill", "3");
  await expectFinding("There is no leader");
  await measure("two of three nodes are down", tab, cluster);
  await cluster.trial("start", "2");

  // A reserve that is larger than the disk makes it count as full.
  cluster.environment.RAFTMQ_DISK_RESERVE = "900000GiB";
  await cluster.trial("start", "3");
  delete cluster.environment.RAFTMQ_DISK_RESERVE;
  await expectFinding("The disk of node 3 is full");
  await measure("a disk is full", tab, cluster);
  await cluster.trial("kill", "3");
  await expectFinding("Node 3 is down");
  await tab.page.screenshot({ path: `${screenshots}/member-down-${tab.mode.name}.png` });
  await cluster.trial("start", "3");
  await recover();

  await lead();
  await measure("the leader of all brokers hangs", tab, cluster, cluster.trial("kill", "2", "STOP"));
  await expectFinding("Node 2 is down");
  await cluster.trial("kill", "2", "CONT");
  await recover();
}
