// Opens pages in Chromium, and checks what holds for every page.
import assert from "node:assert/strict";
import axe from "axe-core";

/** @typedef {{ name: string, width: number, colorScheme: "light" | "dark", hasScript: boolean,
 *   locale?: string }} Mode */
/** @type {Mode[]} */
export const MODES = [
  { name: "wide-light", width: 1440, colorScheme: "light", hasScript: true },
  { name: "wide-dark", width: 1440, colorScheme: "dark", hasScript: true },
  { name: "phone-light", width: 390, colorScheme: "light", hasScript: true },
  { name: "phone-dark", width: 390, colorScheme: "dark", hasScript: true },
  { name: "no-script", width: 1440, colorScheme: "light", hasScript: false },
];

export class Tab {
  /** Dialogs, script errors, violations of the content security policy, and requests to other hosts.
   * @type {string[]} */
  #mishaps = [];

  /** @param {import("playwright-core").Page} page @param {Mode} mode @param {string} origin */
  constructor(page, mode, origin) {
    this.page = page;
    this.mode = mode;
    page.on("dialog", (dialog) => this.#mishaps.push(`dialog: ${dialog.message()}`) && dialog.dismiss());
    page.on("pageerror", (error) => this.#mishaps.push(String(error)));
    page.on("console", (line) => line.text().includes("Content Security Policy") && this.#mishaps.push(line.text()));
    page.on("request", (request) => request.url().startsWith(origin) || this.#mishaps.push(request.url()));
  }

  /** @param {import("playwright-core").Browser} browser @param {Mode} mode @param {string} origin */
  static async open(browser, mode, origin) {
    const { width, colorScheme, hasScript } = mode;
    const options = { viewport: { width, height: width > 400 ? 900 : 844 }, colorScheme, javaScriptEnabled: hasScript, baseURL: origin };
    const place = { locale: mode.locale ?? "en-US", timezoneId: "Asia/Tokyo" };
    return new Tab(await browser.newPage({ ...options, ...place, ignoreHTTPSErrors: true }), mode, origin);
  }

  /** Waits until the page has a text, and checks the page.
   * @param {string | RegExp} text */
  async expect(text) {
    const where = `${this.page.url()} (${this.mode.name})`;
    await this.page.locator("main").getByText(text).filter({ visible: true }).first().waitFor().catch(async (error) => {
      assert.fail(`${where} lacks ${text}: ${error}\n${await this.page.locator("main").innerText()}`);
    });
    assert.deepEqual(this.#mishaps, [], where);
    assert(!/[\x1b\u202e]/.test(await this.page.locator("body").innerText()), `${where} has active characters`);
    if (!this.mode.hasScript) return;
    await this.page.waitForLoadState();
    assert(await this.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${where} is wider than the window`);
    await this.page.evaluate(axe.source);
    /** @type {import("axe-core").AxeResults} */
    const { violations } = await this.page.evaluate("axe.run({ resultTypes: ['violations'] })");
    assert.deepEqual(violations.map(({ id, impact, nodes }) => `${impact} ${id}: ${nodes[0].html}`), [], where);
  }

  /** @param {string} path @param {string | RegExp} text */
  async visit(path, text) {
    await this.page.goto(path);
    await this.expect(text);
  }

  /** @param {string | RegExp} name */
  async press(name) {
    await this.page.getByRole("button", { name, exact: true }).first().click();
  }

  /** Presses a button of the menu, which a narrow window shows only on request.
   * @param {string} name */
  async pressInMenu(name) {
    const menu = this.page.locator("button.menu");
    if (await menu.isVisible()) await menu.click();
    await this.press(name);
  }

  /** Fills the fields of a form by their names.
   * @param {import("playwright-core").Locator} form @param {Record<string, string>} values */
  async fill(form, values) {
    for (const [name, value] of Object.entries(values)) {
      const field = form.locator(`[name="${name}"]`);
      await ((await form.locator(`select[name="${name}"]`).count()) ? field.selectOption(value) : field.fill(value));
    }
  }

  /** Opens an action's form, fills it and sends it.
   * @param {string} title @param {Record<string, string>} values */
  async submit(title, values) {
    await this.press(title);
    const form = this.page.getByRole("dialog", { name: title, exact: true });
    await this.fill(form, values);
    await this.expect(title);
    await form.getByRole("button", { name: "Continue" }).click();
  }

  /** @param {string | RegExp} effect @param {string | RegExp} outcome */
  async confirm(effect, outcome) {
    const button = this.page.locator("button[name=confirmed]");
    await button.waitFor();
    await this.expect(effect);
    await Promise.all([this.page.waitForEvent("load"), button.click()]);
    await this.expect(outcome);
  }
}
