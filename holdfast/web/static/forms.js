// Keeps a form from becoming a second action by accident. The console itself lets each token act once.

/** Give a form its former token after Back, which loads the page afresh. */
function keepToken(field) {
  const returned = performance.getEntriesByType("navigation")[0]?.type === "back_forward";
  if (returned && history.state?.token) field.value = history.state.token;
  history.replaceState({ ...history.state, token: field.value }, "");
}

document.querySelectorAll("form:not([data-new-action]) [name=form_token]").forEach(keepToken);

// Stop takes the place of the button that starts a stream, so the second click of a double click would hit it.
document.addEventListener(
  "click",
  (event) => event.detail > 1 && event.target.closest("[data-stop]") && event.stopPropagation(),
  { capture: true },
);
