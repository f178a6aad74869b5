// The node's problems and warnings, translated by their codes.

import { h } from "../dom.js";
import { href } from "../router.js";
import { duration, has, number, say, t } from "../texts.js";

/** The parts of a subject that have a page, and its section. */
const SECTIONS = { session: "sessions", ring: "rings", transaction: "transactions" };
/** The problems that name only one of several transactions, and the filter that lists them all. */
const FILTERS = {
  "step-overdue": "overdue",
  "run-unattended": "unattended",
};
const HIDDEN = "(hidden)";

/** Render a link to an entry. It names the console's path, because /docs shows problems too. */
const link = (section, name) => h("a", { class: "name", href: `/${href(section, name)}` }, name);

const listOf = (problem) => `/${href("transactions", "", `problem=${problem}`)}`;

/** Render a problem or a warning. Behind a load balancer, a newer node may send an unknown code. */
export function describe({ code, subject, figures, text }) {
  if (!has(`problem.${code}`)) return text;
  const values = { ...subject, ...figures };
  if ("seconds" in values) values.seconds = duration(values.seconds);
  if (has(`feature.${values.feature}`)) values.records = t(`feature.${values.feature}`);
  for (const [name, section] of Object.entries(SECTIONS))
    if (name in values && values[name] !== HIDDEN) values[name] = link(section, values[name]);
  if (code in FILTERS) {
    const all = listOf(FILTERS[code]);
    values.count = h("a", { href: all, title: t("list-them") }, number(values.count));
  }
  const parts = say(`problem.${code}`, values);
  if (code !== "callbacks-fail") return parts;
  // Its count is no link: it includes only repeated failures, and the list also has first ones.
  return [...parts, " · ", h("a", { href: listOf("failing") }, t("list-failing"))];
}

/** Return a response's records of the kind "problem" or "warning". */
export const recordsOf = (response, kind) => response?.[`${kind}_records`] ?? [];

/** Return the problems. Without the permission to read `cluster`, the public status shows some. */
export function problemsOf({ node, leader, ready, full, peers }, cluster) {
  if (cluster) return recordsOf(cluster, "problem");
  const apart = Object.keys(peers).filter((name) => !peers[name].connected);
  return [
    ...apart.map((member) => ({ code: "member-disconnected", subject: { member, node } })),
    leader && !ready && { code: "catching-up", subject: { node, leader } },
    full && { code: "disk-full", subject: { node } },
  ].filter(Boolean);
}

/** Return whether the node knows of no problem. */
export const healthy = (status, cluster) =>
  Boolean(status.leader && status.ready && !problemsOf(status, cluster).length);
