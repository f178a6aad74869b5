// Shared state about the serving node and the user.

export const state = {
  /** /v1/status, /v1/cluster and /v1/access; null if not loaded yet or not permitted. */
  status: null,
  cluster: null,
  access: null,
  /** Gauges from /metrics; see `rates.js`. */
  numbers: null,
  /** When the node stopped responding, by performance.now(); null while it responds. */
  gone: null,
  /** Date of the last response. */
  seen: null,
  /** Whether the user has to sign in. */
  locked: false,
  /** Whether that is because the cluster is new, and serves only the operator. */
  closed: false,
};

/** Draw the current page again. */
export const redraw = () => dispatchEvent(new Event("redraw"));

/** Load the data of the current page again, and draw it. */
export function reload() {
  redraw(); // at once, because the node may be slow
  dispatchEvent(new Event("reload"));
}

const VERBS = ["read", "write", "admin"];
/** Kinds that /v1/watch does not report. */
const WITHOUT_EVENTS = ["backups", "cluster", "keys"];

/** Return whether the user seems to have a permission. The node makes the real check. */
export function may(verb, kind, name = "") {
  return (state.access?.rules ?? []).some(
    (rule) =>
      (rule.kind === "*" || rule.kind === kind) &&
      VERBS.indexOf(rule.verb) >= VERBS.indexOf(verb) &&
      name.startsWith(rule.prefix ?? ""),
  );
}

/** Return the prefixes that cover all names with `start` that the user may list. None overlap. */
export function prefixesFor(kind, start = "") {
  const rules = (state.access?.rules ?? []).filter((rule) => ["*", kind].includes(rule.kind));
  const all = rules.map((rule) => rule.prefix ?? "");
  // A rule applies to dtm's gid, but a list selects by key.
  if (kind === "transactions") all.push(...all.map((prefix) => `dtm/${prefix}`));
  if (all.some((prefix) => start.startsWith(prefix))) return [start];
  const found = [];
  for (const prefix of all.filter((one) => one.startsWith(start)).sort())
    if (!found.length || !prefix.startsWith(found.at(-1))) found.push(prefix);
  return found;
}

/** Return a prefix for a new name, or "" if the user has none. */
export function prefixFor(kind) {
  const first = (verb) => prefixesFor(kind).find((prefix) => may(verb, kind, prefix));
  return first("write") ?? first("read") ?? "";
}

/**
 * Return the path prefix that the user may watch: everything, or the scope of the first rule.
 * Return null if the user may watch nothing or the permissions are not loaded yet.
 */
export function toldOf() {
  if (may("read", "*")) return "";
  const rule = (state.access?.rules ?? []).find(
    ({ kind, prefix }) => !WITHOUT_EVENTS.includes(kind) && !(prefix && kind === "sessions"),
  );
  if (rule?.kind === "transactions") return "transactions/"; // the node applies the prefix
  return rule ? `${rule.kind === "*" ? "locks" : rule.kind}/${rule.prefix ?? ""}` : null;
}

/** Return the remainder of a duration that was read at time `read`. */
export const left = (seconds, read) => Math.max(0, seconds - passed(read));

/** Return the seconds since a read. Cluster time stops while there is no leader. */
export const passed = (read) => (state.status?.leader ? (performance.now() - read) / 1000 : 0);
