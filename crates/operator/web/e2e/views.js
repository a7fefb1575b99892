// Opens every view, and takes the screenshots of the documentation.
import assert from "node:assert/strict";
import { HOSTILE, LONG_TOPIC } from "./shop.js";

const HOSTILE_TEXT = HOSTILE.slice(0, 60);
const LONG_PATH = `/ui/topics/${encodeURIComponent(LONG_TOPIC)}`;

/** A path, a text that its page has, and the name and mode of its screenshot.
 * @type {[string, string | RegExp, ...string[]][]} */
export const VIEWS = [
  ["/", "Consumer group billing", "overview wide-light", "overview phone-dark"],
  ["/ui/events", "was elected"],
  ["/ui/brokers", "broker-c"],
  ["/ui/brokers/broker-a", "Make leader"],
  ["/ui/topics", "inventory-00001"],
  ["/ui/topics?all=true&search=dlq", "%DLQ%shipping"],
  ["/ui/topics/Clicks", "analytics"],
  ["/ui/topics/Clicks/messages?broker=broker-b&queue=2&from=1000", "broker-b/2/1000"],
  ["/ui/topics/Orders/messages?tag=paid", "espresso", "messages wide-light"],
  ["/ui/topics/Orders/messages?sql=amount%3E", /expected|end/i],
  ["/ui/topics/Payments/messages/broker-a/0/3", '"order": 1003'],
  ["/ui/topics/Payments/messages/broker-a/0/3?view=hex", "7b 22 6f 72"],
  ["/ui/topics/Payments/messages/broker-a/0/3?view=text", '{"order":1003'],
  [LONG_PATH, "broker-a/0"],
  [`${LONG_PATH}/messages`, HOSTILE_TEXT],
  [`${LONG_PATH}/messages/broker-a/0/0`, HOSTILE_TEXT],
  ["/ui/messages", "Enter a key"],
  ["/ui/messages?key=order-1017", "cocoa"],
  ["/ui/messages?id=7F00000100A15&since=1d", "order-1005"],
  [`/ui/messages?key=${encodeURIComponent(HOSTILE)}&topic=${encodeURIComponent(HOSTILE)}`, "There is no topic"],
  ["/ui/groups", "analytics"],
  ["/ui/groups/analytics", "no connected consumer", "group wide-dark"],
  ["/ui/groups/mail", HOSTILE_TEXT],
  ["/ui/groups/shipping/retries", "order-1029"],
  ["/ui/groups/shipping/dead-letters", "order-1026", "dead-letters wide-light"],
  ["/ui/groups/shipping/dead-letters?containing=order-1007", "broker-a/0/7"],
  ["/ui/delayed-messages", "reminder"],
  ["/ui/transactions", "checkout"],
  ["/ui/clients", HOSTILE_TEXT],
  ["/ui/settings", "retention_hours"],
  ["/ui/users", "Access control is off"],
  ["/ui/groups/absent", "There is no consumer group"],
];

/** @param {import("./browser.js").Tab} tab @param {string} screenshots */
export async function checkViews(tab, screenshots) {
  for (const [path, text, ...shots] of VIEWS) {
    await tab.visit(path, text);
    for (const shot of shots.filter((shot) => shot.endsWith(tab.mode.name))) {
      await tab.page.screenshot({ path: `${screenshots}/${shot.replace(" ", "-")}.png` });
    }
  }
  await tab.visit("/ui/topics?search=inventory", "inventory-00049");
  await tab.page.getByRole("link", { name: "Next page" }).click();
  await tab.expect("inventory-00050");
}

/** Checks times, updates and the keyboard.
 * @param {import("./browser.js").Tab} tab @param {import("./cluster.js").Cluster} cluster */
export async function checkBehaviour(tab, cluster) {
  const { page } = tab;
  const { stored_ms } = await cluster.api("GET", "/topics/Payments/messages/broker-a/0/3");
  const inTokyo = new Date(stored_ms + 9 * 3600_000).toISOString().replace("T", " ");
  await tab.visit("/ui/topics/Payments/messages/broker-a/0/3", inTokyo.slice(0, 19));
  await tab.visit("/ui/topics/Payments/messages", "Show");
  await tab.fill(page.getByRole("search"), { "from.kind": "time", "from.time": inTokyo.slice(0, 23).replace(" ", "T").replace(/\.?0*$/, "") });
  await tab.press("Show");
  await page.waitForURL(/from=/);
  assert.equal(await page.locator("tbody a").first().innerText(), "broker-a/0/3");

  await tab.visit("/ui/topics?search=typed", "There are no such topics");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  /** @param {string} text */
  const tabTo = async (text) => {
    for (let presses = 0; (await page.evaluate(() => document.activeElement?.textContent)) !== text; presses++) {
      assert(presses < 30, `the keyboard does not reach ${text}`);
      await page.keyboard.press("Tab");
    }
  };
  await tabTo("Create a topic");
  await page.keyboard.press("Enter");
  await page.locator("[name=topic]:focus").waitFor();
  await page.keyboard.type("typed-1");
  await cluster.api("POST", "/topics", { topic: "typed-0" });
  await tab.expect("typed-0");
  await page.keyboard.press("Enter");
  await tab.expect("Create the topic typed-1");
  await tabTo("Create typed-1");
  await page.keyboard.press("Enter");
  await tab.expect("The topic typed-1 is created");
}
