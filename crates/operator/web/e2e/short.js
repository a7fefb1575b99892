// The short part that CI runs: a mistake in a form, and a skip with its timeline and its event.
import assert from "node:assert/strict";
import { waitUntil } from "./cluster.js";

/** @param {import("./browser.js").Tab} tab @param {import("./cluster.js").Cluster} cluster @param {string} screenshots */
export async function checkShort(tab, cluster, screenshots) {
  const { page, mode } = tab;
  const topic = mode.name;
  await tab.visit("/ui/topics", "Create a topic");
  await tab.submit("Create a topic", { topic, queues: "1", attributes: "retention.ms" });
  await tab.expect("is not of the form NAME=VALUE");
  await page.screenshot({ path: `${screenshots}/mistake-${mode.name}.png` });
  assert.equal(await page.locator("form.fields [name=topic]").inputValue(), topic);
  await page.locator("form.fields [name=attributes]").first().fill("");
  await tab.press("Continue");
  await tab.confirm("with 1 queue", `The topic ${topic} is created`);

  await cluster.api("POST", "/groups", { group: topic });
  await cluster.api("POST", `/groups/${topic}/offsets/reset`, { topic, to: "first" });
  for (const body of ["one", "two"]) await cluster.api("POST", `/topics/${topic}/messages`, { body, keys: [topic] });
  await waitUntil("the lag", async () => (await cluster.api("GET", `/groups/${topic}`)).lag === 2);
  await tab.visit(`/ui/groups/${topic}`, "no connected consumer");
  await tab.submit("Reset offsets", { topic, "to.kind": "last" });
  await tab.expect("skips 2 messages");
  await page.screenshot({ path: `${screenshots}/confirmation-${mode.name}.png` });
  assert.equal(await page.getByRole("dialog").count(), Number(mode.hasScript));
  await tab.press("Skip 2 messages");
  await tab.expect("The offsets are reset");
  await tab.visit(`/ui/messages?key=${topic}`, `skipped by reset: ${topic}`);
  await tab.visit("/ui", `The offsets of ${topic} in ${topic} were reset`);
}
