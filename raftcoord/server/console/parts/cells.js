// Values as tables and detail pages show them: names, links and times.

import { h } from "../dom.js";
import { href } from "../router.js";
import { left, passed, state } from "../state.js";
import { duration, moment, t } from "../texts.js";

/** Characters at the end of a name that stay visible; long names often differ only there. */
const TAIL = 8;

/** Render a name in full, on several lines if necessary. */
export const full = (name) => h("span", { class: "name" }, name);

/** Render a link to the page of an entry. */
export const link = (section, name, text = String(name)) =>
  h("a", { class: "name", href: href(section, name) }, text);

/**
 * Render a text on one line, shortened in the middle if necessary, as a link if `to` is set.
 * `whole` is the full name, if the text is only a part of it.
 */
export function short(text, to, whole = text) {
  const characters = [...text];
  const cut = characters.length > 2 * TAIL ? -TAIL : Infinity;
  const parts = [characters.slice(0, cut), characters.slice(cut)];
  return h(
    to ? "a" : "span",
    { class: "short", title: whole, ...(to && { href: to, "aria-label": whole }) },
    parts.map((part) => h("span", null, part.join(""))),
  );
}

/** Render a link to the page of an entry on one line. */
export const shortLink = (section, name) => short(String(name), href(section, name));

/** Render a holder or waiter on one line. It links to its session, if it has one. */
export const holder = ({ owner, session }) => short(owner, session && href("sessions", session));

/** Render a link to a session, or nothing. */
export const sessionLink = (session) => session && link("sessions", session);

/** Render a value as JSON, or nothing if it is absent. */
export function json(value) {
  if (value === undefined || value === null) return null;
  const text = JSON.stringify(value);
  return h("code", { title: text }, text);
}

export const quiet = (text) => h("span", { class: "quiet" }, text);

/** Return the text for a result that has not arrived. */
export const pending = () => t(state.gone === null ? "loading" : "not-loaded");

/** Render a state. `tone` is "warn", "ill" or "idle"; without one the state is good. */
export const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);

/** Render a text above a bar that is filled to the fraction `part`. */
export const meter = (text, part, low = false) =>
  h(
    "div",
    { class: low ? "meter low" : "meter" },
    text,
    h("i", { style: { "--part": Math.min(1, part).toFixed(3) } }),
  );

/** Render an age in seconds that was read at time `read`, as of now, and when it began. */
export const age = (seconds, read) =>
  seconds !== undefined && [duration(seconds + passed(read)), " ", timeOfDay(seconds, read)];

/** Do the same as `age`, in the form "5 s ago". */
export const ago = (seconds, read) => [
  t("ago", { time: duration(seconds + passed(read)) }),
  " · ",
  timeOfDay(seconds, read),
];

/** Render the latest start of an age. The cluster has no time of day, and omits its outages. */
function timeOfDay(seconds, read) {
  const date = new Date(Date.now() - (performance.now() - read) - seconds * 1000);
  const title = t("or-earlier", { time: date.toString() });
  return h("time", { datetime: date.toISOString(), title }, `≤${moment(date)}`);
}

/** Format a remaining time in seconds that was read at time `read`, as of now. */
export const rest = (seconds, read) => seconds !== undefined && duration(left(seconds, read));
