// @ts-check
// Keeps the live parts of a page current, and applies the reader's time zone. Every page also works without this script.
"use strict";

const REFRESH_MS = 2000;
const TIMEOUT_MS = 5000;
const LOCAL_TIME = /^\d{4}-\d\d-\d\d([T ]\d\d:\d\d(:\d\d(\.\d+)?)?)?$/;
const TIME_INPUTS = "input[name=from], input[name=to], input[name=since], input[name=until]";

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
      const reason = page.querySelector(".notice.critical")?.textContent ?? "Your login has ended. Load the page again.";
      return showProblem(`The figures below are outdated. ${reason}`);
    }
    showLocalTimes(page);
    for (const shown of document.querySelectorAll("[data-live]")) {
      const fresh = page.getElementById(shown.id);
      if (fresh) update(shown, fresh);
    }
    showProblem("");
  } catch {
    showProblem("This node does not answer, so the figures below are outdated. Every other node serves the same pages.");
  }
}

/** @param {HTMLElement} pause */
async function keepCurrent(pause) {
  let isPaused = false;
  pause.hidden = false;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume updates" : "Pause updates";
  });
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (!isPaused && !document.hidden) await refresh();
  }
}

showLocalTimes(document);
document.addEventListener("submit", addTimeZones);
const pause = document.getElementById("pause");
if (pause && document.querySelector("[data-live]:not(#warnings)")) keepCurrent(pause);
