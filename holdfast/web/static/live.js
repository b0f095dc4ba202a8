// Keeps a page current by fetching it again, and brings it back after an outage.

const REFRESH_MS = 5000;
const RETRY_MS = 2000;
const TIMEOUT_MS = 20000;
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

/** Replace a region, and keep the reader's selection, focus, unfolded parts and scroll position. */
function replace(region, fresh) {
  const selection = getSelection();
  if (!fresh || (!selection.isCollapsed && region.contains(selection.anchorNode))) return;
  const before = [...region.querySelectorAll(FOCUSABLE)];
  const focused = document.activeElement;
  const scrolled = [...region.querySelectorAll(SCROLLABLE)].map((each) => each.scrollLeft);
  for (const each of fresh.querySelectorAll("details[id]")) each.open = document.getElementById(each.id)?.open;
  region.replaceWith(fresh);
  fresh.querySelectorAll(SCROLLABLE).forEach((each, at) => each.scrollTo(scrolled[at] ?? 0, 0));
  if (before.includes(focused)) {
    // Rows change their order, so a link is found again by its address.
    const after = [...fresh.querySelectorAll(FOCUSABLE)];
    const address = focused.getAttribute("href");
    const atSamePlace = after[before.indexOf(focused)];
    const same = [atSamePlace, ...after].find((each) => each?.getAttribute("href") === address);
    same?.focus({ preventScroll: true });
  }
}

/** Fetch the page once, and return whether that worked. */
async function refresh() {
  const response = await get(location.href);
  const banner = document.getElementById("offline");
  const retrying = document.querySelector("[data-retry]");
  if (isPassing(response)) {
    const cause = response ? `The cluster does not answer: ${await problemOf(response)}.` : await problemOf(null);
    banner.textContent = `${cause} This page shows the last known state, and retries by itself.`;
    banner.hidden = Boolean(retrying);
    return false;
  }
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (page.querySelector("[data-retry]")) return false;
  // A reload shows the recovered page, the sign-in form, or that the subject of the page is gone.
  if (retrying || !response.ok) location.reload();
  banner.hidden = true;
  for (const region of document.querySelectorAll("[data-live]")) replace(region, page.getElementById(region.id));
  return true;
}

export async function keepCurrent() {
  if (!document.querySelector("[data-live], [data-retry]")) return;
  let working = !document.querySelector("[data-retry]");
  for (;;) {
    await pause(working ? REFRESH_MS : RETRY_MS);
    // A tab in the background costs the brokers nothing.
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }
    working = await refresh().catch(() => false);
  }
}
