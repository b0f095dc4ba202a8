// Keeps a page current by fetching it again, and says when the page is old or the cluster has an outage.

const REFRESH_MS = 5000;
const RETRY_MS = 2000;
const TIMEOUT_MS = 20000;
const OLD_MS = 15000;
const FIELDS = "input:not([type=hidden]), select, textarea";
const FOCUSABLE = "a, button, summary, [tabindex]";
const SCROLLABLE = ".map, .scrolls";

export const pause = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Return the message of a refusal or of a network error. */
export async function problemOf(response) {
  if (!response) return "The console does not answer.";
  const body = await response.json().catch(() => null);
  return body?.error?.message ?? `The console answered with status ${response.status}.`;
}

export const isPassing = (response) => !response || response.status === 429 || response.status > 500;

const get = (address) => fetch(address, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);

/** Fill an element with a part of the page that takes longer. */
export async function load(element) {
  for (;;) {
    const response = await get(element.dataset.load);
    if (response?.ok) {
      element.innerHTML = await response.text();
      return;
    }
    element.textContent = await problemOf(response);
    if (!isPassing(response)) return;
    await pause(RETRY_MS);
  }
}

/** Put a field that the reader has edited or is using in place of its fresh copy. */
function keepField(field, fresh, focused) {
  const isEdited = field.options
    ? field.selectedIndex !== Math.max(0, [...field.options].findIndex((each) => each.defaultSelected))
    : field.value !== field.defaultValue || field.checked !== field.defaultChecked;
  if (!isEdited && field !== focused) return;
  [...fresh.querySelectorAll(FIELDS)].find((each) => each.name === field.name)?.replaceWith(field);
}

/** Replace a region, and keep the reader's fields, focus, unfolded parts and scroll position. */
function replace(region, fresh) {
  const before = [...region.querySelectorAll(FOCUSABLE)];
  const focused = document.activeElement;
  const scrolled = [...region.querySelectorAll(SCROLLABLE)].map((each) => each.scrollLeft);
  for (const each of fresh.querySelectorAll("details[id]")) each.open = document.getElementById(each.id)?.open;
  for (const field of region.querySelectorAll(FIELDS)) keepField(field, fresh, focused);
  region.replaceWith(fresh);
  fresh.querySelectorAll(SCROLLABLE).forEach((each, at) => each.scrollTo(scrolled[at] ?? 0, 0));
  if (fresh.contains(focused)) {
    focused.focus({ preventScroll: true });
  } else if (before.includes(focused)) {
    // Rows change their order, so a link is found again by its address.
    const after = [...fresh.querySelectorAll(FOCUSABLE)];
    const address = focused.getAttribute("href");
    const atSamePlace = after[before.indexOf(focused)];
    const same = [atSamePlace, ...after].find((each) => each?.getAttribute("href") === address);
    same?.focus({ preventScroll: true });
  }
}

function hasSelection(region) {
  const selection = getSelection();
  // The selection within a field moves with that field.
  if (selection.isCollapsed || document.activeElement.matches(FIELDS)) return false;
  return selection.containsNode(region, true);
}

const hasOutage = (page) => Boolean(page.querySelector("#outage > *"));

/** When the live regions were last replaced, and whether the cluster had an outage then. */
const shown = { at: new Date(), hasOutage: hasOutage(document) };

/** Say why the page is old, or take that notice away if there is no cause. */
function markOld(cause) {
  const notice = document.getElementById("offline");
  const time = shown.at.toISOString().slice(11, 19);
  notice.textContent = `${cause} This page shows the last known state, of ${time} UTC.`;
  notice.hidden = !cause || Boolean(document.querySelector("[data-retry]"));
  if (!notice.hidden) document.getElementById("unanswered")?.remove();
}

/** Fetch the page once, and return whether that worked. */
async function refresh() {
  const response = await get(location.href);
  if (isPassing(response)) {
    const cause = response ? `The cluster does not answer: ${await problemOf(response)}.` : await problemOf(null);
    markOld(`${cause} The page retries by itself.`);
    return false;
  }
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (page.querySelector("[data-retry]")) return false;
  const regions = [...document.querySelectorAll("[data-live]")];
  // A reload shows the recovered page, the sign-in form, or that the subject of the page is gone.
  if (document.querySelector("[data-retry]") || !regions.every((each) => page.getElementById(each.id))) {
    location.reload();
  } else if (regions.some(hasSelection) && hasOutage(page) === shown.hasOutage) {
    markOld("Updates wait while text is selected.");
  } else {
    for (const region of regions) replace(region, page.getElementById(region.id));
    Object.assign(shown, { at: new Date(), hasOutage: hasOutage(page) });
    markOld("");
  }
  return true;
}

/** Call a step again and again, and sooner after it has failed. */
async function repeat(step, working = true) {
  for (;;) {
    await pause(working ? REFRESH_MS : RETRY_MS);
    // A tab in the background costs the brokers nothing.
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
    working = await step().catch(() => false);
  }
}

/** Keep the notice of an outage current. It has its own requests, because a page may hang in an outage. */
function watchForOutage(notice) {
  let isRefused = false;
  repeat(async () => {
    if (isRefused) return true;
    const response = await get(new URL("../outage", import.meta.url));
    isRefused = [401, 403].includes(response?.status);
    if (response?.ok) {
      const fresh = await response.text();
      // An unchanged alert must not be read aloud again.
      if (fresh.trim() !== notice.innerHTML.trim()) notice.innerHTML = fresh;
    } else if (isPassing(response) && document.getElementById("offline").hidden) {
      const problem = document.createElement("p");
      Object.assign(problem, { id: "unanswered", className: "note bad", textContent: await problemOf(response) });
      if (problem.textContent !== notice.textContent) notice.replaceChildren(problem);
    }
    return Boolean(response?.ok) && !hasOutage(document);
  });
}

export function keepCurrent() {
  document.querySelectorAll("#outage[data-polled]").forEach(watchForOutage);
  if (!document.querySelector("[data-live], [data-retry]")) return;
  repeat(refresh, !document.querySelector("[data-retry]"));
  // This covers every other reason for which updates stop, such as a request that hangs or a sleeping laptop.
  setInterval(() => {
    const isOld = new Date() - shown.at > OLD_MS;
    if (isOld && document.getElementById("offline").hidden) markOld("The next update is late.");
  }, 1000);
}
