// Keeps a form from becoming a second action by accident. The console itself lets each token act once.

/** Give a form its former token and content after Back, which loads the page afresh. */
function keepForm(form) {
  // The browser restores only the other fields. A form that came back half empty would count as edited.
  const fields = [...form.querySelectorAll("[name=form_token], input[autocomplete=off]")];
  if (performance.getEntriesByType("navigation")[0]?.type === "back_forward") {
    for (const field of fields) field.value = history.state?.fields?.[field.name] ?? field.value;
  }
  const save = () => {
    const values = Object.fromEntries(fields.map((field) => [field.name, field.value]));
    history.replaceState({ ...history.state, fields: values }, "");
  };
  save();
  form.addEventListener("change", save);
  form.addEventListener("submit", save);
}

document.querySelectorAll("form:not([data-new-action]):has([name=form_token])").forEach(keepForm);

// Stop takes the place of the button that starts a stream, so the second click of a double click would hit it.
document.addEventListener(
  "click",
  (event) => event.detail > 1 && event.target.closest("[data-stop]") && event.stopPropagation(),
  { capture: true },
);
