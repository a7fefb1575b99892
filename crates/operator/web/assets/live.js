// @ts-check
// Keeps the live parts of a page current, applies the reader's time zone, suggests names, copies bodies, shows the values of
// plots, and lets actions be confirmed in their dialogs. Every page also works without this script.
"use strict";

const REFRESH_MS = 2000;
const TIMEOUT_MS = 5000;
/** A live tail keeps this many messages. */
const TAIL_ROWS_MAX = 500;
const TIME_FORMAT = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const ZONE = TIME_FORMAT.resolvedOptions().timeZone;

/** @param {string} name */
const textOf = (name) => document.getElementById(`text-${name}`)?.textContent ?? "";

/** @param {Document} page */
function showLocalTimes(page) {
  for (const time of page.querySelectorAll("time")) {
    const date = new Date(time.dateTime);
    if (!time.dateTime.endsWith("Z") || Number.isNaN(date.getTime())) continue;
    const text = TIME_FORMAT.format(date);
    time.textContent = time.classList.contains("clock") ? text.slice(11, 16) : text;
    time.title = `${ZONE}; ${time.dateTime}`;
  }
}

/** The server writes and reads the time of a picker in UTC, unless the form names the reader's offset.
 * @param {Element} part */
function useLocalTime(part) {
  const [time, zone] = part.querySelectorAll("input");
  if (time.value) {
    const utc = new Date(`${time.value}Z`);
    time.value = new Date(utc.getTime() - utc.getTimezoneOffset() * 60000).toISOString().slice(0, -1);
  }
  part.querySelector(".zone")?.replaceChildren(ZONE);
  time.form?.addEventListener("submit", () => {
    const minutes = -new Date(time.value).getTimezoneOffset();
    if (!Number.isNaN(minutes)) zone.value = (minutes < 0 ? "-" : "+") + new Date(Math.abs(minutes) * 60000).toISOString().slice(11, 16);
  });
}

/** Lets a field offer the topics or consumer groups whose names contain its text.
 * @param {HTMLInputElement} input @param {number} number */
function suggestNames(input, number) {
  const list = Object.assign(document.createElement("datalist"), { id: `names-${number}` });
  document.body.append(list);
  input.setAttribute("list", list.id);
  const suggest = async () => {
    const search = input.value;
    const response = await fetch(`/api/v1/${input.dataset.names}?${new URLSearchParams({ search })}`).catch(() => undefined);
    if (!response?.ok) return;
    /** @type {{ items: { name: string }[] }} */
    const { items } = await response.json();
    if (input.value === search) list.replaceChildren(...items.map(({ name }) => new Option(name, name)));
  };
  input.addEventListener("focus", suggest);
  input.addEventListener("input", suggest);
}

/** Returns the whole body of a message, or else the text that the page shows.
 * @param {HTMLElement} button */
async function bodyOf(button) {
  if (!button.dataset.source) return button.nextElementSibling?.textContent ?? "";
  const response = await fetch(button.dataset.source);
  if (!response.ok) throw new Error(response.statusText);
  return response.text();
}

/** Browsers offer their clipboard API only over HTTPS and on loopback.
 * @param {string} text */
async function writeToClipboard(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  document.addEventListener("copy", (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  }, { once: true });
  if (!document.execCommand("copy")) throw new Error("the browser refuses to copy");
}

/** @param {MouseEvent} event */
async function copyBody({ target }) {
  if (!(target instanceof HTMLElement) || !target.matches(".copy")) return;
  const label = (target.dataset.label ??= target.textContent ?? "");
  target.textContent = await bodyOf(target).then(writeToClipboard).then(() => textOf("copied"), () => textOf("not-copied"));
  setTimeout(() => (target.textContent = label), REFRESH_MS);
}

/** Shows the sample of a plot that is under the pointer. The arrow keys move from one sample to the next.
 * @param {Event} event */
function showReading(event) {
  const shown = document.getElementById("reading");
  const canvas = event.target instanceof Element && event.target.closest(".canvas");
  shown?.remove();
  if (!(canvas instanceof HTMLElement)) return;
  /** @type {{ x: number, time: number, values: string[] }[]} */
  const samples = JSON.parse(canvas.dataset.samples ?? "[]");
  const box = canvas.getBoundingClientRect();
  let at = Number(shown?.dataset.at ?? samples.length - 1);
  if (event instanceof KeyboardEvent) at += Number(event.key === "ArrowRight") - Number(event.key === "ArrowLeft");
  if (event instanceof PointerEvent) {
    const distances = samples.map(({ x }) => Math.abs(box.left + x * box.width - event.clientX));
    at = distances.indexOf(Math.min(...distances));
  }
  at = Math.min(Math.max(at, 0), samples.length - 1);
  const { x, time, values } = samples[at];
  const reading = Object.assign(document.createElement("div"), { id: "reading", role: "status", className: x > 0.5 ? "late" : "" });
  reading.dataset.at = String(at);
  Object.assign(reading.style, { left: `${box.left + x * box.width}px`, top: `${box.top}px`, height: `${box.height}px` });
  reading.append(Object.assign(document.createElement("p"), { textContent: [TIME_FORMAT.format(time), ...values].join("\n") }));
  document.querySelector("main")?.append(reading);
}

/** Gives an opened dialog the focus, and closes the dialog when the keyboard leaves it.
 * @param {HTMLElement} dialog */
function followFocus(dialog) {
  dialog.addEventListener("toggle", () => {
    if (!dialog.matches(":popover-open")) dialog.querySelector(".step")?.remove();
    const field = dialog.querySelector("input:not([type=hidden]), select, textarea, button");
    if (field instanceof HTMLElement && dialog.matches(":popover-open") && !dialog.contains(document.activeElement)) field.focus();
  });
  dialog.addEventListener("focusout", ({ relatedTarget }) => {
    if (relatedTarget instanceof Node && !dialog.contains(relatedTarget)) dialog.hidePopover();
  });
}

/** Opens a dialog for a button that has none. It is outside the live parts, so no update changes it.
 * @param {string} title */
function openDialog(title) {
  const dialog = Object.assign(document.createElement("div"), { className: "dialog", popover: "auto", role: "dialog", ariaLabel: title });
  dialog.append(Object.assign(document.createElement("h2"), { textContent: title }));
  dialog.addEventListener("toggle", () => dialog.matches(":popover-open") || dialog.remove());
  document.querySelector("main")?.append(dialog);
  followFocus(dialog);
  dialog.showPopover();
  return dialog;
}

/** Shows a confirmation in the place of a dialog's form, or an error above that form.
 * @param {HTMLElement} dialog @param {Element[]} parts */
function showStep(dialog, parts) {
  const step = Object.assign(document.createElement("div"), { className: "step", tabIndex: -1 });
  step.append(...parts);
  step.querySelector(".back")?.addEventListener("click", (event) => {
    event.preventDefault();
    step.remove();
    const button = dialog.querySelector("button");
    if (button) button.focus();
    else dialog.hidePopover();
  });
  dialog.querySelector(".step")?.remove();
  dialog.querySelector("h2")?.after(step);
  if (!dialog.isConnected) document.querySelector("main")?.append(dialog);
  dialog.togglePopover(true);
  step.focus();
}

/** Sends the form of an action without leaving the page, so that its values survive an error.
 * @param {SubmitEvent} event */
async function submitAction(event) {
  const { target: form, submitter } = event;
  if (!(form instanceof HTMLFormElement) || !form.matches("[action^='/ui/actions/']")) return;
  event.preventDefault();
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  const own = form.closest(".dialog");
  const body = new URLSearchParams([...new FormData(form, submitter)].map(([name, value]) => [name, String(value)]));
  const response = await fetch(form.action, { method: "POST", body, headers: { "X-Refresh": "1" } }).catch(() => undefined);
  if (response?.redirected) return location.assign(response.url);
  const page = new DOMParser().parseFromString((await response?.text().catch(() => "")) ?? "", "text/html");
  form.ariaBusy = null;
  showLocalTimes(page);
  const parts = [...page.querySelectorAll(response?.ok ? "#warnings p, main > .notice, .confirmation" : "main .notice.critical")];
  const lost = response?.status === 401 ? "logged-out" : body.has("confirmed") ? "unanswered" : "down";
  if (parts.length === 0) parts.push(Object.assign(document.createElement("p"), { className: "notice critical", role: "alert", textContent: textOf(lost) }));
  showStep(own instanceof HTMLElement ? own : openDialog(submitter?.textContent ?? ""), parts);
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof HTMLElement ? node.dataset.key : undefined);

/** Changes only what differs, so that focus, selection, open rows and a screen reader's place survive.
 * @param {Node} shown
 * @param {Node} fresh */
function update(shown, fresh) {
  if (shown.isEqualNode(fresh) || (shown instanceof Element && shown.matches(":popover-open"))) return;
  if (shown instanceof Text && fresh instanceof Text) {
    shown.data = fresh.data;
  } else if (shown instanceof Element && fresh instanceof Element && shown.tagName === fresh.tagName) {
    for (const name of shown.getAttributeNames()) if (!fresh.hasAttribute(name) && name !== "open") shown.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
    updateChildren(shown, [...fresh.childNodes]);
  } else {
    shown.parentNode?.replaceChild(fresh, shown);
  }
}

/** A row stays with its key, so that its buttons never turn into those of another row.
 * @param {Element} shown
 * @param {Node[]} children */
function updateChildren(shown, children) {
  const keys = new Set(children.map(keyOf));
  for (const old of Array.from(shown.childNodes)) if (!keys.has(keyOf(old))) old.remove();
  children.forEach((child, at) => {
    const old = [...shown.childNodes].slice(at).find((node) => keyOf(node) === keyOf(child));
    if (old !== shown.childNodes[at] || !old) shown.insertBefore(old ?? child, shown.childNodes[at] ?? null);
    if (old) update(old, child);
  });
  [...shown.childNodes].slice(children.length).forEach((old) => old.remove());
}

/** Adds the new messages at the top of a live tail, and says so if the new list does not reach back to the old one.
 * @param {HTMLElement} shown
 * @param {HTMLElement} fresh */
function extendTail(shown, fresh) {
  // A button must not move away while the reader aims at it.
  if (shown.querySelector(".actions:hover")) return;
  const known = new Set([...shown.querySelectorAll("tbody")].map(keyOf));
  const rows = [...fresh.querySelectorAll("tbody")].filter((row) => !known.has(keyOf(row)));
  const gap = document.getElementById("gap");
  if (gap && Number(fresh.dataset.reached) > Number(shown.dataset.covered ?? shown.dataset.newest)) {
    gap.hidden = false;
    gap.textContent = textOf("gap");
  }
  const covered = Number(fresh.dataset.newest ?? fresh.dataset.reached);
  if (covered) shown.dataset.covered = String(covered);
  const head = shown.querySelector("thead");
  if (head) head.after(...rows);
  else if (rows.length > 0) shown.replaceChildren(...fresh.childNodes);
  [...shown.querySelectorAll("tbody")].slice(TAIL_ROWS_MAX).forEach((row) => row.remove());
}

/** @param {string} text */
function showProblem(text) {
  const alert = document.getElementById("offline");
  if (!alert || alert.textContent === text) return;
  alert.className = text && "notice critical";
  alert.textContent = text;
}

async function refresh() {
  try {
    const response = await fetch(location.href, { headers: { "X-Refresh": "1" }, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok) {
      const reason = page.querySelector(".notice.critical")?.textContent ?? textOf("logged-out");
      return showProblem(`${textOf("outdated")} ${reason}`);
    }
    showLocalTimes(page);
    for (const shown of document.querySelectorAll("[data-live]")) {
      const fresh = page.getElementById(shown.id);
      if (fresh && shown instanceof HTMLElement) (shown.id === "tail" ? extendTail : update)(shown, fresh);
    }
    showProblem("");
  } catch {
    showProblem(`${textOf("outdated")} ${textOf("down")}`);
  }
}

/** @param {HTMLElement} pause */
async function keepCurrent(pause) {
  let isPaused = false;
  pause.hidden = false;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.textContent = textOf(isPaused ? "resume" : "pause");
  });
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (!isPaused && !document.hidden) await refresh();
  }
}

/** Goes on with a search until it has a page of hits. After a failure, the link to the next page remains. */
async function continueSearch() {
  for (;;) {
    const shown = document.getElementById("results");
    const next = shown?.querySelector("a[rel=next]")?.getAttribute("href");
    const progress = document.getElementById("progress");
    if (!shown || !next || !progress?.dataset.wanted) return;
    const rows = shown.querySelectorAll("tbody");
    if (rows.length >= Number(progress.dataset.wanted)) return progress.remove();
    const response = await fetch(next, { headers: { "X-Refresh": "1" } });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.getElementById("results");
    const reason = page.querySelector(".notice.critical")?.textContent;
    if (!fresh) return showProblem(reason ?? textOf("logged-out"));
    showLocalTimes(page);
    const warnings = document.getElementById("warnings");
    for (const warning of page.querySelectorAll("#warnings p")) {
      if (!warnings?.textContent?.includes(warning.textContent ?? "")) warnings?.append(warning);
    }
    const table = shown.querySelector(".table");
    if (table) {
      table.querySelector("table")?.append(...fresh.querySelectorAll("tbody"));
      fresh.querySelector(".table, .empty")?.remove();
      fresh.prepend(table);
    }
    // The earlier link to a CSV file begins with the first hit.
    const download = shown.querySelector("a[href$='format=csv']");
    if (download) {
      fresh.querySelector("a[href$='format=csv']")?.remove();
      fresh.lastElementChild?.append(download);
    }
    shown.replaceWith(fresh);
  }
}

showLocalTimes(document);
continueSearch().catch(() => showProblem(textOf("down")));
document.documentElement.classList.add("scripted");
document.querySelectorAll(".part.time").forEach(useLocalTime);
[...document.querySelectorAll("input")].filter((input) => input.dataset.names).forEach(suggestNames);
for (const dialog of document.querySelectorAll(".dialog")) if (dialog instanceof HTMLElement) followFocus(dialog);
document.addEventListener("click", copyBody);
document.addEventListener("submit", submitAction);
for (const type of ["pointermove", "pointerdown", "keyup", "scroll"]) document.addEventListener(type, showReading);
const pause = document.getElementById("pause");
if (pause && document.querySelector("[data-live]:not(#warnings)")) keepCurrent(pause);
