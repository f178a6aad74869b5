// Workers: the processes that execute sagas and pollers, and the runs that each of them has.

import { h } from "../dom.js";
import { badge, full, link, quiet } from "../parts/cells.js";
import { List, emptyState } from "../parts/lists.js";
import { href } from "../router.js";
import { may, passed, state } from "../state.js";
import { duration, t } from "../texts.js";
import { brief } from "./pollers.js";
import { functionOf, isBuiltIn } from "./runs.js";

/** Runs that a worker's row shows. The node sends the longest first. */
const RUNS = 5;

/** The kinds from which a node derives what a worker does. */
const NEEDED = ["locks", "transactions", "rings"];

const seesAllWorkers = () => may("read", "sessions");
const seesAllWork = () => NEEDED.every((kind) => may("read", kind));

export const list = new List("workers", {
  id: ({ id }) => id,
  lines: false,
  concerns: [], // the node scans all sessions for this list, so it only polls
  query: () => ({ own: seesAllWorkers() ? null : true }),
  note: () => [
    state.access && !seesAllWorkers() && h("p", { class: "note" }, t("own-workers")),
    state.access && !seesAllWork() && h("p", { class: "note" }, t("hidden-work")),
    list.current?.incomplete && h("p", { class: "note warn" }, t("runs-incomplete")),
    h("p", { class: "note" }, t("workers-text")),
  ],
  empty: () =>
    seesAllWorkers() && seesAllWork()
      ? emptyState(t("no-workers"), "raftcoord worker app.sagas:order")
      : h("p", { class: "empty card" }, t("no-visible-workers")),
  columns: [
    { name: "process", kind: "main", cell: process },
    { name: "state", cell: stateBadge },
    { name: "worker-version", cell: ({ version }) => (version ? full(version) : quiet("–")) },
    { name: "sagas-and-pollers", cell: duties },
    { name: "executing", kind: "wide", cell: executing },
  ],
});

const items = (contents) =>
  h(
    "ul",
    { class: "items" },
    contents.filter(Boolean).map((content) => h("li", null, content)),
  );

function process({ id, host, pid, name, identity }) {
  const about = [pid !== null && `pid ${pid}`, name, identity].filter(Boolean).join(" · ");
  return items([
    link("sessions", id, host || t("session-title", { id: String(id) })),
    about && h("small", { class: "name" }, about),
  ]);
}

function stateBadge({ silent, partial, last_seen, run_count, runs, pollers }, read) {
  if (silent) return badge(t("worker-silent", { time: duration(last_seen + passed(read)) }), "ill");
  if (run_count) {
    const tone = runs.some(({ overdue }) => overdue) ? "warn" : "";
    return badge(t(partial ? "n-runs-or-more" : "n-runs", { n: run_count }), tone);
  }
  if (partial) return badge(t("worker-unknown"), "idle");
  const hasKeys = pollers.some(({ keys }) => keys);
  return hasKeys ? badge(t("worker-polling")) : badge(t("worker-idle"), "idle");
}

function duties({ sagas, pollers, omitted, failing_relays }) {
  const saga = (prefix) => {
    const query = new URLSearchParams({ prefix, state: "all" });
    return h("a", { class: "name", href: href("transactions", "", String(query)) }, prefix);
  };
  const poller = (one) => [
    link("rings", one.name),
    " ",
    "keys" in one && brief({ ...one, listings: one.listing_fails }),
  ];
  const more = omitted > 0 && quiet(t("and-more", { n: omitted }));
  const relay = (name) => badge(t("relay-fails", { name }), "ill");
  const relays = failing_relays.map(relay);
  const all = [...relays, ...sagas.map(saga), ...pollers.map(poller), more].filter(Boolean);
  return all.length > 0 && items(all);
}

function runningFunction({ step, undoing, interrupted }) {
  if (interrupted && !isBuiltIn(step)) return t("step-or-undo", { name: step });
  return functionOf(step, undoing);
}

function executing({ runs, run_count }, read) {
  const run = (one) => {
    const { id, key, running_for, overdue } = one;
    const name = runningFunction(one);
    return [
      link("transactions", id, key),
      " ",
      h("small", { class: "name" }, `${name} · ${duration(running_for + passed(read))}`),
      overdue && [" ", badge(t("run-problem.overdue"), "ill")],
    ];
  };
  const more = run_count > RUNS && quiet(t("and-more", { n: run_count - RUNS }));
  return runs.length > 0 && items([...runs.slice(0, RUNS).map(run), more]);
}
