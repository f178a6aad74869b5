// The status that the workers of a poller publish in `meta.poller` of their ring members.
// Any client can write any meta, so a field of the wrong type or size counts as absent.

import { h } from "../dom.js";
import { badge, full, quiet } from "../parts/cells.js";
import { section } from "../parts/detail.js";
import { table } from "../parts/table.js";
import { number, t } from "../texts.js";

/** Keys that a worker can plausibly report. */
const MAX_COUNT = 1e9;
/** Characters of an error that a worker publishes. */
const MAX_ERROR = 200;
const WORKERS = 12;

const count = (value) => (Number.isInteger(value) && value >= 0 && value <= MAX_COUNT ? value : 0);

/** Return the status of each member that is the worker of a poller. */
function workersOf({ members }) {
  return members
    .filter(({ meta }) => meta?.poller && Object.hasOwn(meta.poller, "keys"))
    .map(({ id, meta: { poller } }) => ({
      id,
      keys: count(poller.keys),
      failing: count(poller.failing),
      failingKeys: Array.isArray(poller.failing_keys) ? poller.failing_keys : [],
      overdue: count(poller.overdue),
      listings: Number(poller.listing_fails === true),
      error: typeof poller.error === "string" ? [...poller.error].slice(0, MAX_ERROR).join("") : "",
    }));
}

/** Return {keys, failing, overdue, listings} over a ring's workers, or null if it has none. */
export function totalsOf(ring) {
  const workers = workersOf(ring);
  const sum = (field) => [field, workers.reduce((total, worker) => total + worker[field], 0)];
  const fields = ["keys", "failing", "overdue", "listings"];
  return workers.length ? Object.fromEntries(fields.map(sum)) : null;
}

/** Render the result of `totalsOf` as its gravest fault, or else as the number of keys. */
export function brief(totals) {
  if (!totals) return quiet("–");
  if (totals.listings) return badge(t("listing-fails"), "ill");
  if (totals.failing) return badge(t("n-failing", { n: totals.failing }), "ill");
  if (totals.overdue) return badge(t("n-overdue", { n: totals.overdue }), "warn");
  return quiet(t("n-polled", { n: totals.keys }));
}

/** Render whether a key fails, as far as the status of its owner tells. */
export function keyStatus(ring, owner, key) {
  const worker = workersOf(ring).find(({ id }) => id === owner);
  if (!worker) return null;
  const { failing, failingKeys, overdue, error } = worker;
  const isError = error.startsWith(`key ${key}: `);
  // A worker names only some of its failing keys, and none whose round still hangs.
  const isUnknown = failing > failingKeys.length || overdue > 0;
  if (failingKeys.includes(key) || (isUnknown && isError))
    return [badge(t("key-fails"), "ill"), isError && [" ", full(error)]];
  return quiet(isUnknown ? t("key-may-fail", { failing, overdue }) : t("key-not-failing"));
}

const marked = (n, tone) => (n ? badge(number(n), tone) : number(0));

const COLUMNS = [
  { name: "member", kind: "main", cell: ({ id }) => full(id) },
  { name: "polled-keys", kind: "number", cell: ({ keys }) => number(keys) },
  { name: "failing-keys", kind: "number", cell: ({ failing }) => marked(failing, "ill") },
  { name: "overdue-keys", kind: "number", cell: ({ overdue }) => marked(overdue, "warn") },
  { name: "poller-error", kind: "text", cell: lastError },
];

function lastError({ listings, error }) {
  if (!listings) return error && full(error);
  return [badge(t("listing-fails"), "ill"), " ", full(error)];
}

/** Render the workers of a ring, those with faults first; nothing if it has none. */
export function poller(ring) {
  const faults = ({ failing, overdue }) => failing + overdue;
  const workers = workersOf(ring).sort(
    (one, other) => other.listings - one.listings || faults(other) - faults(one),
  );
  if (!workers.length) return null;
  return section(
    "poller",
    workers[0].listings > 0 && h("p", { class: "note warn" }, t("listing-fails-text")),
    table(t("poller"), COLUMNS, workers, { id: ({ id }) => id, most: WORKERS }),
  );
}
