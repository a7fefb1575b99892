// Opens every view in a Chinese browser, and looks for text that has stayed English.
import assert from "node:assert/strict";
import { VIEWS } from "./views.js";

/** @type {import("./browser.js").Mode} */
export const CHINESE = { name: "zh", width: 1440, colorScheme: "light", hasScript: true, locale: "zh-CN" };

/** RocketMQ's Chinese documents keep these terms; sizes, versions and names have no language. */
const KEPT = /^(RaftMQ|RocketMQ|Broker( \S+)?|Leader|Follower|Tag|Keys?|JSON|HTTP|[\d.]+ \w*B|broker-\S+)$/;
const SCREENSHOTS = {
  overview: "/ui",
  timeline: "/ui/messages?key=order-1007",
  group: "/ui/groups/shipping",
};

/** Runs in the browser. The details of errors and the names of settings are not translated. */
function textsWithoutChinese() {
  const elements = document.querySelectorAll("body :not(bdi, code, pre, pre *, [translate], [role=alert], [name=key] *)");
  const nodes = [...elements].flatMap((element) => [...element.childNodes]);
  const texts = nodes.map((node) => (node instanceof Text ? node.data : ""));
  const sentences = texts.flatMap((text) => text.split(/。|\. /)).map((sentence) => sentence.trim());
  const isLabel = (/** @type {string} */ text) => /[a-z]/i.test(text) && !/\p{Script=Han}/u.test(text);
  return sentences.filter((text) => isLabel(text) || /\b[a-z]+ [a-z]+ [a-z]+\b/.test(text));
}

/** @param {import("./browser.js").Tab} tab @param {string} screenshots */
export async function checkChinese(tab, screenshots) {
  const { page } = tab;
  for (const [name, path] of Object.entries(SCREENSHOTS)) {
    await tab.visit(path, "消费者组");
    await page.screenshot({ path: `${screenshots}/${name}-zh.png` });
  }
  await tab.press("暂停刷新");
  await tab.expect("恢复刷新");
  await tab.visit("/ui/topics", "创建主题");
  await tab.press("创建主题");
  await tab.fill(page.getByRole("dialog"), { topic: "Settings" });
  await tab.press("下一步");
  await tab.expect("在每个 Broker 上创建主题 Settings，含 8 个队列。");
  await tab.press("创建 Settings");
  await tab.expect("主题 Settings 已在 broker-a, broker-b, broker-c 上创建。");
  assert.equal(await page.locator("h1").innerText(), "Settings");

  const english = new Set();
  for (const [path] of VIEWS) {
    await page.goto(path);
    assert.equal(await page.locator("html").getAttribute("lang"), "zh-CN");
    for (const text of await page.evaluate(textsWithoutChinese)) if (!KEPT.test(text)) english.add(text);
  }
  assert.deepEqual([...english], []);
}
