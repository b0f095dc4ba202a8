// Runs a form whose answer is a stream of server-sent events: a search, a live tail or a redrive.
// EventSource would not do, because it cannot POST and hides the reason of a refusal.

import { isPassing, pause, problemOf } from "./live.js";

const MAX_TAIL_ROWS = 200;
const RETRY_MS = 2000;

/** Yield the events of a response as objects with `event`, `data` and perhaps `id`. */
async function* eventsOf(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let buffered = "";
  for (let chunk; !(chunk = await reader.read()).done; ) {
    const blocks = (buffered + chunk.value).split("\n\n");
    buffered = blocks.pop();
    for (const block of blocks) {
      const fields = {};
      for (const [, name, value] of block.matchAll(/^(event|data|id): ?([^\n]*)/gm)) {
        fields[name] = name in fields ? `${fields[name]}\n${value}` : value;
      }
      yield fields;
    }
  }
}

export function streamForm(form) {
  const part = (name) => form.querySelector(`[data-${name}]`);
  const show = (name, shown) => part(name)?.toggleAttribute("hidden", !shown);
  const bar = form.querySelector("progress");
  const rows = part("rows");
  const tailButton = part("follow");
  /**
   * The present request: its address and fields, whether it follows, where it can resume, and its totals.
   * While it brings back the results of a saved address, `reached` says where they end.
   */
  let job;
  let controller;
  let shownQuery = location.search;

  function say(text, failed = false) {
    part("status").textContent = text;
    part("status").className = failed ? "bad" : "muted";
  }

  /** Write the state into the page's address, from which Back, a reload and a link bring it back. */
  function remember() {
    if (!rows || !job) return;
    const mode = job.follows ? (job.stopped ? "stopped-tail" : "tail") : "search";
    const state = [...job.fields, ["mode", mode], ["reached", job.reached || job.resume]];
    history.replaceState(null, "", `?${new URLSearchParams(state.filter(([, value]) => value))}`);
    shownQuery = location.search;
  }

  function pin(name, value) {
    const input = form.elements[name];
    if (input?.value === job.fields.get(name)) input.value = value;
    job.fields.set(name, value);
  }

  function take({ event, data, id }) {
    if (id !== undefined) job.resume = id;
    if (event === "pinned") for (const field of Object.entries(JSON.parse(data))) pin(...field);
    if (event === "command") part("command").textContent = data;
    if (event === "error") say(JSON.parse(data).error.message, true);
    if (event === "rows") {
      part("placeholder")?.remove();
      rows.insertAdjacentHTML(job.follows ? "afterbegin" : "beforeend", data);
      while (job.follows && rows.children.length > MAX_TAIL_ROWS) rows.lastElementChild.remove();
    }
    if (event === "progress" || event === "end") {
      const { text, share, totals } = JSON.parse(data);
      job.totals = totals;
      say(text);
      bar.hidden = share === null;
      bar.value = share ?? 0;
      job.complete = event === "end" && share === 1;
    }
    if (event === "end") job.reached = "";
    // Browsers limit how often the address may change, and a search reports several times a second.
    if (event === "pinned" || (event === "progress" && job.follows)) remember();
  }

  /** Make one request, and return whether a live tail should make another. */
  async function request(signal) {
    const fields = new URLSearchParams(job.fields);
    for (const name of ["resume", "reached"]) if (job[name]) fields.set(name, job[name]);
    if (job.resume) fields.delete("began");
    let response = null;
    try {
      response = await (form.method === "post"
        ? fetch(job.address, { method: "POST", body: fields, signal })
        : fetch(`${job.address}?${fields}`, { signal }));
      if (!response.ok) {
        say(await problemOf(response), true);
        return isPassing(response);
      }
      for await (const event of eventsOf(response)) {
        take(event);
        if (event.event === "error") return false;
        // A tail ends only where the results of a saved address end.
        if (event.event === "end") return job.follows && !job.stopped ? request(signal) : false;
      }
    } catch (error) {
      if (signal.aborted) return false;
      console.warn(error);
    }
    say(await problemOf(null), true);
    return true;
  }

  async function run() {
    controller?.abort();
    const { signal } = (controller = new AbortController());
    show("stop", true);
    show("continue", false);
    show("once", false);
    while ((await request(signal)) && job.follows) await pause(RETRY_MS);
    if (signal !== controller?.signal) return;
    show("stop", false);
    show("continue", Boolean(job.resume) && !job.complete);
    remember();
    // A redrive that was refused or stopped can be started again.
    show("once", bar.value < 1);
  }

  /** Start a request with the form's fields; `saved` is the page's address if that asks for the request. */
  function start(follows, saved = new URLSearchParams()) {
    const fields = new URLSearchParams(new FormData(form));
    const reached = saved.get("reached");
    if (saved.has("began")) fields.set("began", saved.get("began"));
    // The first tail goes on where the page's records end, unless it has to filter them.
    const goesOn = follows && !job && !reached && !["key", "where", "partition"].some((name) => fields.get(name));
    const address = follows ? tailButton.getAttribute("formaction") : form.action;
    const stopped = saved.get("mode") === "stopped-tail" && Boolean(reached);
    job = { address, fields, follows, reached, stopped, resume: goesOn ? form.dataset.ends : "" };
    if (!goesOn) rows?.replaceChildren();
    remember();
    say("Starting.");
    run();
  }

  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (rows) {
      remember();
      history.pushState(null, "");
    }
    start(Boolean(tailButton) && event.submitter === tailButton);
  });
  part("stop")?.addEventListener("click", () => {
    controller.abort();
    Object.assign(job, { stopped: true, reached: "" });
    say(`Stopped. ${job.totals ?? part("status").textContent}`);
  });
  part("continue")?.addEventListener("click", () => {
    job.stopped = false;
    run();
  });
  if (!rows) return;

  // A result can be opened while the search still runs.
  rows.addEventListener("click", remember);
  addEventListener("popstate", () => {
    if (location.search === shownQuery) return;
    controller?.abort();
    controller = null;
    location.reload();
  });
  // An address with a mode, a key, a condition or a position is a saved search.
  const saved = new URLSearchParams(location.search);
  if ((saved.has("mode") || [...new FormData(form).values()].some(Boolean)) && form.checkValidity()) {
    start(Boolean(tailButton && saved.get("mode")?.endsWith("tail")), saved);
  }
}
