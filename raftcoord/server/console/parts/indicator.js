// The cluster's health in the header of every page.

import { h } from "../dom.js";
import { Refused, ask, look } from "../node.js";
import { describe, healthy, problemsOf } from "../pages/health.js";
import { may, state } from "../state.js";
import { t } from "../texts.js";

/** Fetch the user's permissions, and the cluster's state if they allow it. */
export async function loadCluster() {
  try {
    state.access = await look("/v1/access");
    state.locked = false;
  } catch (error) {
    if (!(error instanceof Refused && error.status === 401)) throw error;
    state.locked = true;
    state.closed = error.problem.reason === "closed";
  }
  state.cluster = !state.locked && may("read", "cluster") ? await ask("GET", "/v1/cluster") : null;
}

/** Return the worst finding: the key of its text, its tone, and a count. */
function summary({ gone, status, cluster }) {
  if (gone !== null) return ["gone", "ill"];
  if (status.cut_off) return ["cut-off", "ill"];
  if (!status.leader) return ["no-leader", "ill"];
  if (!healthy(status, cluster)) return ["problems", "ill", problemsOf(status, cluster).length || 1];
  if (!cluster) return ["available", "idle"];
  return cluster.warnings.length ? ["warnings", "warn", cluster.warnings.length] : ["well", ""];
}

/** Render the health in a word or two, as a link to the cluster page. */
export function indicator() {
  if (!state.status) return null;
  const [key, tone, n] = summary(state);
  const text = t(`health.${key}`, { n });
  const labels = {
    "aria-label": t("health", { state: text }),
    title: !state.cluster && t("health-partial"),
  };
  return h("a", { key: "health", class: `health badge ${tone}`, href: "/#/", ...labels }, text);
}

/** Render the first problem. A node that is unreachable or cut off has a banner of its own. */
export function firstProblem() {
  const { gone, status, cluster } = state;
  if (!status || gone !== null || status.cut_off) return null;
  const problems = problemsOf(status, cluster);
  if (!problems.length) return null;
  return h(
    "div",
    { key: "trouble", class: "trouble" },
    h("p", null, describe(problems[0])),
    h("a", { href: "/#/" }, t("health-details")),
  );
}
