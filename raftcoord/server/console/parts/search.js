// Text fields that filter a page by a parameter of the URL.
//
// A pasted text often has stray spaces, but a name can have real ones. So a field drops the spaces
// around its text, the URL has exactly what is looked up, and a note links to the other reading.

import { h } from "../dom.js";
import { route, setQuery, withQuery } from "../router.js";
import { reload } from "../state.js";
import { say, t } from "../texts.js";
import { full } from "./cells.js";

/** Spaces and invisible characters at either end. */
const PADDING = /^[\s\p{Cf}]+|[\s\p{Cf}]+$/gu;

export const unpadded = (text) => text.replace(PADDING, "");

/** The last text in each field, with its spaces, by parameter. */
const typed = new Map();
addEventListener("hashchange", () => typed.clear());

const lookedUp = (parameter) => route.query.get(parameter) ?? "";
const textOf = (parameter) => typed.get(parameter) ?? lookedUp(parameter);

/**
 * Render a text field that reloads the page.
 * @param label key of its label's text
 * @param parameter the parameter of the URL that has its value
 */
export function searchField(label, parameter) {
  const oninput = ({ target: { value } }) => {
    typed.set(parameter, value);
    setQuery({ [parameter]: unpadded(value) || null });
    reload();
  };
  const typing = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };
  return h(
    "label",
    { class: "filter" },
    h("span", null, t(label)),
    h("input", { type: "search", value: textOf(parameter), oninput, ...typing }),
  );
}

/** Say what a field has looked up, if its text has spaces around it. */
export function spacesNote(parameter) {
  const text = textOf(parameter);
  if (text === unpadded(text)) return null;
  const isExact = text === lookedUp(parameter);
  const other = withQuery({ [parameter]: isExact ? unpadded(text) || null : text });
  const link = h("a", { href: other }, t(isExact ? "drop-spaces" : "keep-spaces"));
  const values = { text: full(lookedUp(parameter)), link };
  const props = { key: `spaces-${parameter}`, class: isExact ? "note warn" : "note" };
  return h("p", props, say(isExact ? "spaces-kept" : "spaces-dropped", values));
}
