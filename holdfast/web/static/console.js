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

const isPadded = (field) => field.matches("input:not([type=hidden], [type=password])") && field.value !== field.value.trim();

/** Say which fields of a form have a space at their edge, because it is invisible and a key may have one. */
function pointOutSpaces(form) {
  form.querySelectorAll(".padded").forEach((note) => note.remove());
  for (const field of [...form.elements].filter(isPadded)) {
    const note = Object.assign(document.createElement("span"), { className: "padded warn", role: "alert" });
    note.textContent = "This begins or ends with a space.";
    field.after(note);
  }
}

// Spaces around a pasted text were copied by accident. This listener runs before those of the forms.
document.addEventListener(
  "input",
  ({ target, inputType }) => {
    if (/^insertFrom(Paste|Drop)/.test(inputType) && isPadded(target)) target.value = target.value.trim();
    if (!isPadded(target) && target.nextElementSibling?.matches(".padded")) target.nextElementSibling.remove();
  },
  { capture: true },
);
document.addEventListener("submit", ({ target }) => pointOutSpaces(target));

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

document.querySelectorAll("form").forEach(pointOutSpaces);
document.querySelectorAll("[data-follows]").forEach(followForm);
document.querySelectorAll("form[data-stream]").forEach(streamForm);
document.querySelectorAll("[data-load]").forEach(load);
keepCurrent();
