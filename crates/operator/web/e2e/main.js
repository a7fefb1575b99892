// Runs the tests of the web UI. See scripts/check/web-ui.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Validator } from "@seriousme/openapi-schema-validator";
import { chromium } from "playwright-core";
import { checkActions, checkMembers, checkUsers } from "./actions.js";
import { MODES, Tab } from "./browser.js";
import { CHINESE, checkChinese } from "./chinese.js";
import { Cluster } from "./cluster.js";
import { checkDesign } from "./design.js";
import { checkFaults, measure } from "./faults.js";
import { checkOnCall } from "./on-call.js";
import { fillShop } from "./shop.js";
import { checkShort } from "./short.js";
import { checkBehaviour, checkViews } from "./views.js";

const { values: options } = parseArgs({
  options: {
    small: { type: "boolean", default: false },
    only: { type: "string", default: "short,views,design,on-call,chinese,actions,faults,members,users" },
    screenshots: { type: "string", default: "target/screenshots" },
    serve: { type: "string" },
  },
});
const [topics, moreTopics, messages] = options.small ? [100, 200, 10_000] : [1000, 10_000, 1_000_000];
const modes = options.small ? [MODES[0], MODES[3], MODES[4]] : MODES;
/** @param {string} part */
const runs = (part) => options.only.split(",").includes(part);
mkdirSync(options.screenshots, { recursive: true });
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", handleSIGINT: false, handleSIGTERM: false });

/** @param {string} part @param {Cluster} cluster @param {(tab: Tab, number: number) => Promise<void>} check */
async function inEachMode(part, cluster, check, chosen = modes) {
  for (const [number, mode] of runs(part) ? chosen.entries() : []) {
    const tab = await Tab.open(browser, mode, cluster.url(1));
    await check(tab, number);
    await tab.page.close();
    console.log(`passed: ${part}, ${mode.name}`);
  }
}

/** @param {Cluster} cluster */
async function checkShop(cluster) {
  const { valid, errors } = await new Validator().validate(await cluster.api("GET", "/openapi.json"));
  assert(valid, JSON.stringify(errors));
  const stopConsumers = await fillShop(cluster, topics, messages);
  if (options.serve) {
    console.log(`serving ${cluster.url(1)}/ui`);
    await sleep(1000 * Number(options.serve));
  }
  // The modes with most screenshots come last, when the plots have some minutes to show.
  await inEachMode("views", cluster, (tab) => checkViews(tab, options.screenshots), [...modes].reverse());
  await inEachMode("views", cluster, (tab) => checkBehaviour(tab, cluster), [MODES[0]]);
  await inEachMode("design", cluster, (tab) => checkDesign(tab, cluster));
  const two = [MODES[0], MODES[4]];
  await inEachMode("on-call", cluster, (tab, at) => checkOnCall(tab, cluster, at, options.screenshots), two);
  await inEachMode("chinese", cluster, (tab) => checkChinese(tab, options.screenshots), [CHINESE]);
  await inEachMode("actions", cluster, (tab) => checkActions(tab, cluster));
  await inEachMode("faults", cluster, async (tab) => {
    console.log("| situation | pages: median, ms | longest | commands: median, ms | longest |\n|---|---|---|---|---|");
    await checkFaults(tab, cluster, options.screenshots);
    await cluster.createTopics(topics, moreTopics);
    await measure(`${moreTopics} topics`, tab, cluster);
    const began = performance.now();
    const lines = (await cluster.run("topic", "list", "--search", "inventory", "--addr", cluster.address(1))).trimEnd().split("\n");
    assert.equal(lines.length, 1 + moreTopics);
    console.log(`topic list prints all ${moreTopics} topics in ${Math.round(performance.now() - began)} ms`);
  }, [MODES[1]]);
  stopConsumers();
}

/** @param {Cluster} cluster */
async function checkSecureCluster(cluster) {
  for (const command of ["topic create Orders", "group create billing"]) await cluster.run(...command.split(" "), "--addr", cluster.address(1));
  await inEachMode("users", cluster, async (tab, number) => {
    await checkUsers(tab, cluster);
    if (number === 0) await measure("ACL and TLS are on", tab, cluster);
  });
}

try {
  if (runs("short")) await Cluster.with([], (cluster) => inEachMode("short", cluster, (tab) => checkShort(tab, cluster, options.screenshots)));
  if (["views", "design", "on-call", "chinese", "actions", "faults"].some(runs) || options.serve) {
    await Cluster.with(["--groups", "3", "--", "--transaction-timeout-ms", "3600000"], checkShop);
  }
  if (runs("members")) await Cluster.with([], (cluster) => inEachMode("members", cluster, (tab, number) => checkMembers(tab, cluster, 4 + 2 * number)));
  if (runs("users")) await Cluster.with(["--secure", "--groups", "3"], checkSecureCluster);
} finally {
  await browser.close();
}
