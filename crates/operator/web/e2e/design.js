// Checks that each page answers the question that brings somebody there, and that no action is out of reach.
import assert from "node:assert/strict";
import { waitUntil } from "./cluster.js";
import { VIEWS } from "./views.js";

/** @typedef {import("./browser.js").Tab} Tab @typedef {import("./cluster.js").Cluster} Cluster */

const SEVERITIES = ["critical", "warning", "info"];

/** @param {import("playwright-core").Locator} element */
async function boxOf(element) {
  const box = await element.first().boundingBox();
  assert(box, `${element} is not shown`);
  return box;
}

/** @param {Tab} tab */
async function checkOverview(tab) {
  const { page } = tab;
  await tab.visit("/ui", "Consumer group billing");
  const tops = [];
  for (const part of [".health", ".figures", ".findings"]) tops.push((await boxOf(page.locator(part))).y);
  assert(tops[0] < tops[1] && tops[1] < tops[2], `health, totals and findings are at ${tops}`);
  assert.equal(await page.locator(".findings").count(), 1);
  const ranks = [];
  for (const finding of await page.locator(".findings > li").all()) {
    ranks.push(SEVERITIES.indexOf(String(await finding.getAttribute("class"))));
    assert(await finding.locator(".remedy").isHidden());
    await finding.locator("summary").click();
    assert(await finding.locator(".remedy").isVisible());
    assert.notEqual(await finding.locator(".remedy").innerText(), "");
    if ((await finding.innerText()).includes("Consumer group")) assert((await finding.locator("a, button").count()) > 0);
  }
  assert.deepEqual(ranks, [...ranks].sort());
}

/** @param {Tab} tab */
async function checkConsumerGroup(tab) {
  const { page } = tab;
  await tab.visit("/ui/groups/analytics", "no connected consumer");
  const figures = page.locator(".figures dt");
  assert.deepEqual(await figures.allInnerTexts(), ["Lag", "Lag in time", "Consumed/s (1 min)", "Time to catch up"]);
  assert((await boxOf(figures)).y < 400, "the lag is not on the first screen");
  assert(!(await page.locator("main").innerText()).includes("Priority factor"));
  assert(await page.getByText("broker-b/2").isHidden());
  await page.locator("summary", { hasText: "Clicks" }).click();
  await tab.expect("broker-b/2");
  await page.locator(".tabs").getByRole("link", { name: "Settings" }).click();
  await tab.expect("Priority factor");
}

/** @param {Tab} tab */
async function checkMessageRows(tab) {
  const { page } = tab;
  await tab.visit("/ui/groups/shipping/dead-letters", "order-1026");
  const row = page.locator("tbody").first();
  assert((await boxOf(row.locator("summary"))).height < 30, "a closed message has several lines");
  await row.locator("summary").click();
  await tab.expect("Timeline and details");
  const colourOf = (/** @type {string} */ part) => row.locator(part).first().evaluate((element) => getComputedStyle(element).color);
  assert.notEqual(await colourOf("pre .key"), await colourOf("pre .literal"));
  if (!tab.mode.hasScript) return;
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await row.getByRole("button", { name: "Copy" }).click();
  await tab.expect("Copied");
  assert.deepEqual(JSON.parse(await page.evaluate(() => navigator.clipboard.readText())), { order: 1026, paid: true });
}

/** @param {Tab} tab */
async function checkNoActionIsHidden({ page, mode }) {
  for (const [path] of mode.hasScript ? VIEWS : []) {
    await page.goto(path);
    const clipped = await page.locator(".table :is(button, .button):visible").evaluateAll((buttons) =>
      buttons.filter((button) => button.getBoundingClientRect().right > (button.closest(".table")?.getBoundingClientRect().right ?? 0)).map((button) => button.textContent));
    assert.deepEqual(clipped, [], path);
  }
}

/** Creates a topic with the pickers, and finds it in the list.
 * @param {Tab} tab @param {Cluster} cluster @param {string} topic */
async function checkPickersAndTopicList(tab, cluster, topic) {
  const { page } = tab;
  await tab.visit("/ui/topics", "Create a topic");
  await tab.submit("Create a topic", { topic, message_type: "fifo", "retention.kind": "duration", "retention.amount": "2", "retention.unit": "d" });
  await tab.confirm("Create the topic", "is created");
  await cluster.api("POST", "/groups/billing/offsets/reset", { topic, to: "first" });
  await tab.visit(`/ui/topics?search=${topic}`, topic);
  const cell = (/** @type {string} */ column) => page.locator(`td[data-label="${column}"]`).innerText();
  assert.deepEqual(await Promise.all(["Type", "Size", "Retention", "Consumer groups"].map(cell)), ["FIFO", "0 B", "2d", "billing"]);
  await cluster.api("DELETE", `/topics/${topic}`);
  if (!tab.mode.hasScript) return;
  await tab.visit("/ui/messages", "Enter a key");
  await page.locator("[name=topic]").fill("Paym");
  await page.locator("datalist option[value=Payments]").waitFor({ state: "attached" });
}

/** @param {Tab} tab @param {Cluster} cluster @param {string} topic */
async function checkTailAndResend(tab, cluster, topic) {
  await cluster.api("POST", "/topics", { topic, queues: 1 });
  await tab.visit(`/ui/topics/${topic}`, "Live tail");
  await tab.page.getByRole("link", { name: "Live tail" }).click();
  await tab.expect("There are no such messages");
  for (const body of ["first arrival", "second arrival"]) {
    await cluster.api("POST", `/topics/${topic}/messages`, { body });
    await waitUntil("the message", async () => (await cluster.api("GET", `/topics/${topic}/messages`)).items[0].body === body);
    if (!tab.mode.hasScript) await tab.page.reload();
    await tab.expect(body);
  }
  assert.deepEqual(await tab.page.locator("tbody summary").allInnerTexts(), ["second arrival", "first arrival"]);
  await tab.press(/^Resend/);
  await tab.confirm("Send a copy of the message", "is stored. Its queue is");
  await waitUntil("the copy", async () => (await cluster.api("GET", `/topics/${topic}`)).messages === 3);
  await cluster.api("DELETE", `/topics/${topic}`);
}

/** @param {Tab} tab @param {Cluster} cluster @param {string} topic */
async function checkPendingMessages(tab, cluster, topic) {
  await cluster.api("POST", "/topics", { topic, queues: 1 });
  for (const [key, delay] of [["kept", "2h"], ["dropped", "3h"]]) {
    await cluster.api("POST", `/topics/${topic}/messages`, { body: `body of ${key}`, keys: [key], tag: "soon", delay });
  }
  await waitUntil("the timers", async () => (await cluster.api("GET", `/delayed-messages?topic=${topic}`)).items.length === 2);
  await tab.visit(`/ui/messages?key=dropped&topic=${topic}`, "Cancel");
  await tab.visit(`/ui/delayed-messages?topic=${topic}`, "body of dropped");
  await tab.page.locator("tbody", { hasText: "dropped" }).getByRole("button", { name: /^Cancel/ }).click();
  await tab.confirm("body of dropped", "Cancelled 1 message");
  assert.deepEqual(await tab.page.locator("tbody summary").allInnerTexts(), ["body of kept"]);
  await tab.page.locator("tbody summary").click();
  await tab.page.getByRole("link", { name: "Timeline and details" }).click();
  await tab.expect("scheduled");
  await cluster.api("DELETE", `/topics/${topic}`);
}

/** @param {Tab} tab */
async function checkChart(tab) {
  const { page } = tab;
  await tab.visit("/ui/topics/Clicks", "Messages a second");
  for (const label of await page.locator(".plot time").allInnerTexts()) assert.match(label, /^\d\d:\d\d/);
  assert.equal(await page.locator(".plot time").count(), 6);
  if (!tab.mode.hasScript) return;
  await page.locator(".canvas").hover();
  assert.match(await page.locator("#reading").innerText(), /\d\d:\d\d:\d\d\n.+: \d/);
}

/** @param {Tab} tab */
async function checkLanguageSwitch(tab) {
  for (const [language, heading] of [["中文", "消费者组"], ["English", "Consumer groups"]]) {
    await tab.page.goto("/ui/groups");
    await tab.pressInMenu(language);
    await tab.page.getByRole("heading", { name: heading }).waitFor();
  }
}

/** @param {Tab} tab @param {Cluster} cluster */
export async function checkDesign(tab, cluster) {
  await checkOverview(tab);
  await checkConsumerGroup(tab);
  await checkMessageRows(tab);
  await checkNoActionIsHidden(tab);
  await checkPickersAndTopicList(tab, cluster, `picked-${tab.mode.name}`);
  await checkTailAndResend(tab, cluster, `tailed-${tab.mode.name}`);
  await checkPendingMessages(tab, cluster, `delayed-${tab.mode.name}`);
  await checkChart(tab);
  await checkLanguageSwitch(tab);
}
