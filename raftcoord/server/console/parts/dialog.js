// Confirmation dialog for every change; it also shows the node's error.

import { draw, h, printable } from "../dom.js";
import { focusNear, placeOf } from "../focus.js";
import { Refused } from "../node.js";
import { may, reload } from "../state.js";
import { t } from "../texts.js";

const dialog = document.getElementById("dialog");
let asked = null;

/** Show a message briefly and announce it to screen readers. */
export function announce(text) {
  const notice = document.getElementById("said");
  notice.textContent = printable(text);
  notice.classList.add("shown");
  clearTimeout(announce.timer);
  announce.timer = setTimeout(() => notice.classList.remove("shown"), 6_000);
}

/**
 * Ask the user to confirm an action.
 * @param what.title dialog title
 * @param what.text explanation
 * @param what.verb button label
 * @param what.field label of a text field, if the action needs a value
 * @param what.form further controls, which keep their own values
 * @param what.run performs the action with that value. Its result is announced; an error is shown
 *   in the dialog. Its second argument returns whether the user has closed the dialog.
 * @param what.done called after the action has succeeded, if it leads to another page
 */
export function confirm(what) {
  asked = { ...what, value: "", busy: false, error: null };
  // The browser returns the focus to the button, unless its row has disappeared meanwhile.
  const place = placeOf(document.activeElement);
  dialog.onclose = () => {
    if (!dialog.open && !document.activeElement.closest("main, header")) focusNear(place);
  };
  dialog.replaceChildren(); // a reused control would keep what the user typed into it
  show();
  dialog.showModal();
  const first = dialog.querySelector("input:not([type=checkbox]), textarea, [value=no]");
  first.focus();
  if (first.localName === "input") first.selectionStart = first.value.length;
}

function show() {
  const { title, text, field, form, verb, busy, error } = asked;
  dialog.setAttribute("aria-labelledby", "dialog-title");
  dialog.setAttribute("aria-describedby", "dialog-text");
  draw(
    dialog,
    h("h2", { id: "dialog-title" }, title),
    h("p", { id: "dialog-text" }, text),
    field && input(asked),
    form && h("div", { class: "form" }, form),
    error && h("p", { class: "refusal", role: "alert" }, error),
    h(
      "div",
      { key: "choices", class: "choices" },
      h("button", { type: "button", value: "no", onclick: () => dialog.close() }, t("cancel")),
      h(
        "button",
        { type: "button", class: "strong", "aria-disabled": busy && "true", onclick: go },
        verb,
      ),
    ),
  );
}

function input(mine) {
  const props = {
    value: mine.value,
    spellcheck: "false",
    autocomplete: "off",
    oninput: (event) => {
      mine.value = event.target.value;
      show();
    },
    onkeydown: (event) => {
      if (event.key !== "Enter" || event.isComposing) return;
      event.preventDefault();
      go();
    },
  };
  return h("label", { class: "filter" }, h("span", null, mine.field), h("input", props));
}

async function go() {
  const mine = asked;
  if (mine.busy) return;
  mine.busy = true;
  show();
  try {
    const notice = await mine.run(mine.value, () => asked !== mine || !dialog.open);
    if (asked === mine) dialog.close();
    announce(notice);
    mine.done?.();
    reload();
  } catch (error) {
    mine.busy = false;
    mine.error = error instanceof Refused ? error.message : t("no-answer");
    if (asked === mine && dialog.open) show();
    else announce(mine.error);
  }
}

/** Return whether the dialog is open. */
export const isDialogOpen = () => dialog.open;

/** Close the dialog, if it is open. */
export const closeDialog = () => dialog.close();

/** Return why the user may not perform an action, or null if it is allowed. */
export function whyNot(verb, kind, name) {
  return may(verb, kind, name) ? null : t("no-right", { verb, kind });
}

/**
 * Return a button for an action that needs confirmation.
 * @param why if set, the reason why the action is unavailable, which the button shows
 * @param label names the action's target for screen readers
 */
export function action(text, label, why, what) {
  const props = { type: "button", class: "action", "aria-label": `${text}: ${label}` };
  if (why) {
    const refuse = () => announce(why);
    return h("button", { ...props, "aria-disabled": "true", title: why, onclick: refuse }, text);
  }
  return h("button", { ...props, onclick: () => confirm(what()) }, text);
}
