// Connects the markup to its behaviour. Templates ask for behaviour with data-* attributes.

import "./forms.js";
import { keepCurrent, load } from "./live.js";
import { streamForm } from "./streams.js";

const COMMAND_DELAY_MS = 150;

function switchTheme() {
  const root = document.documentElement;
  const dark = root.dataset.theme
    ? root.dataset.theme === "dark"
    : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = dark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

async function copy(button) {
  const code = button.parentElement.querySelector("code");
  try {
    await navigator.clipboard.writeText(code.textContent);
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), 1500);
  } catch {
    // Browsers offer the clipboard only on HTTPS and loopback. A selection can be copied anywhere.
    getSelection().selectAllChildren(code);
  }
}

/** Keep a command in step with its form. The server writes the command, because it knows the quoting. */
function followForm(holder) {
  const form = holder.closest("form");
  let timer;
  const update = async () => {
    const body = new URLSearchParams(new FormData(form));
    const response = await fetch(holder.dataset.follows, { method: "POST", body });
    if (response.ok) holder.querySelector("code").textContent = await response.text();
  };
  form.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(update, COMMAND_DELAY_MS);
  });
  // On a slow connection a person can type before this script has loaded.
  const typed = form.querySelectorAll("textarea, input:not([type=checkbox], [type=radio])");
  if ([...typed].some((field) => field.value !== field.defaultValue)) update();
}

document.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (button?.matches("[data-copy]")) copy(button);
  if (button?.matches("[data-theme-switch]")) switchTheme();
  if (button?.matches("[data-back]")) history.back();
});

document.addEventListener("keydown", (event) => {
  const search = document.querySelector("[data-search], [role=search] input");
  if (event.key === "/" && search && !event.target.matches("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

// A reload must not repeat the message about an action.
const address = new URL(location);
if (address.searchParams.has("done")) {
  address.searchParams.delete("done");
  history.replaceState(null, "", address);
}

document.querySelectorAll("[data-follows]").forEach(followForm);
document.querySelectorAll("form[data-stream]").forEach(streamForm);
document.querySelectorAll("[data-load]").forEach(load);
keepCurrent();
