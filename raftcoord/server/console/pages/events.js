// List of the latest events from the watch.

import { h } from "../dom.js";
import { short, shortLink } from "../parts/cells.js";
import { whyNot } from "../parts/dialog.js";
import { takeLock } from "../parts/lists.js";
import { state, toldOf } from "../state.js";
import { clock, has, say, t } from "../texts.js";

const SHOWN = 14;
const latest = [];
let all = 0;
let reason = null;

/** Record new events. */
export function happened(events) {
  const at = new Date();
  events.forEach((event, place) => {
    all += 1;
    if (place >= events.length - SHOWN) latest.unshift({ ...event, at, key: all });
  });
  latest.length = Math.min(latest.length, SHOWN);
}

/** Set the reason why events are unavailable, or null if they are available. */
export const setUnavailable = (why) => (reason = why);

/** Render the event list. */
export function events() {
  const title = h("h2", { id: "events" }, t("events"), h("small", null, toldOf()));
  const why = state.access && toldOf() === null ? whyNot("read", "*") : reason;
  if (why)
    return h(
      "section",
      { class: "card", "aria-labelledby": "events" },
      title,
      h("p", { class: "quiet" }, why),
    );
  return h(
    "section",
    { class: "events card", "aria-labelledby": "events" },
    title,
    latest.length
      ? h("ol", null, latest.map(event))
      : [h("p", { class: "quiet" }, t("no-events")), h("pre", { tabindex: "0" }, takeLock())],
  );
}

function event({ kind, path, data, at, key }) {
  const slash = path.indexOf("/");
  const [section, name] = [path.slice(0, slash), path.slice(slash + 1)];
  const about = shortLink(section, name);
  const words = { ...data, name: about, reason: reasonOf(data.reason), state: stateOf(data) };
  for (const word of ["owner", "slot"]) if (word in data) words[word] = short(data[word]);
  const notice = has(`event.${kind}`) ? say(`event.${kind}`, words) : [kind, " ", about];
  return h(
    "li",
    { key, class: kind.split(".")[0] },
    h("time", null, clock(at)),
    h("p", null, notice),
  );
}

const reasonOf = (why) => (has(`reason.${why}`) ? t(`reason.${why}`) : why);

const stateOf = ({ decision }) => (decision ? t(`decision.${decision}`) : "");
