// @ts-check
// Keeps the live parts of a page current, and applies the reader's time zone. Every page also works without this script.
"use strict";

const REFRESH_MS = 2000;
const TIMEOUT_MS = 5000;
const LOCAL_TIME = /^\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?)?$/;
const TIME_INPUTS = "input[name=from], input[name=to], input[name=since], input[name=until]";

/** @param {string} name */
const textOf = (name) => document.getElementById(`text-${name}`)?.textContent ?? "";

/** @param {Document} page */
function showLocalTimes(page) {
  const format = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
  const zone = format.resolvedOptions().timeZone;
  for (const time of page.querySelectorAll("time")) {
    const date = new Date(time.dateTime);
    if (!time.dateTime.endsWith("Z") || Number.isNaN(date.getTime())) continue;
    time.textContent = format.format(date);
    time.title = `${zone}; ${time.dateTime}`;
  }
}

/** The server takes a time without a zone for UTC, so the reader's offset is added.
 * @param {SubmitEvent} event */
function addTimeZones(event) {
  if (!(event.target instanceof HTMLFormElement)) return;
  for (const input of event.target.querySelectorAll(TIME_INPUTS)) {
    if (!(input instanceof HTMLInputElement) || !LOCAL_TIME.test(input.value.trim())) continue;
    const [day, clock = "00:00"] = input.value.trim().split(/[T ]/);
    const minutes = -new Date(`${day}T${clock}`).getTimezoneOffset();
    if (Number.isNaN(minutes)) continue;
    const offset = new Date(Math.abs(minutes) * 60000).toISOString().slice(11, 16);
    input.value = `${day}T${clock}${minutes < 0 ? "-" : "+"}${offset}`;
  }
}

/** Changes only what differs, so that focus, selection, scroll positions and a screen reader's place survive.
 * @param {Node} shown
 * @param {Node} fresh */
function update(shown, fresh) {
  if (shown.isEqualNode(fresh)) return;
  if (shown instanceof Text && fresh instanceof Text) {
    shown.data = fresh.data;
  } else if (shown instanceof Element && fresh instanceof Element && shown.tagName === fresh.tagName) {
    for (const name of shown.getAttributeNames()) if (!fresh.hasAttribute(name)) shown.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (shown.getAttribute(name) !== value) shown.setAttribute(name, value);
    const [old, children] = [[...shown.childNodes], [...fresh.childNodes]];
    children.forEach((child, at) => (at < old.length ? update(old[at], child) : shown.append(child)));
    old.slice(children.length).forEach((child) => child.remove());
  } else {
    shown.parentNode?.replaceChild(fresh, shown);
  }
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
      if (fresh) update(shown, fresh);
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
    const rows = shown.querySelectorAll("tbody tr");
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
    const table = shown.querySelector(".scroll");
    if (table) {
      table.querySelector("tbody")?.append(...fresh.querySelectorAll("tbody tr"));
      fresh.querySelector(".scroll, .empty")?.remove();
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
document.addEventListener("submit", addTimeZones);
const pause = document.getElementById("pause");
if (pause && document.querySelector("[data-live]:not(#warnings)")) keepCurrent(pause);
