// Start page: cluster health, leadership and activity.

import { h } from "../dom.js";
import { ask, path } from "../node.js";
import { action, whyNot } from "../parts/dialog.js";
import { may, state } from "../state.js";
import { latency, number, say, t } from "../texts.js";
import { events } from "./events.js";
import { describe, healthy, problemsOf, recordsOf } from "./health.js";
import { rates } from "./rates.js";

export class Cluster {
  concerns = [];

  async load() {}

  show() {
    const { status, cluster } = state;
    if (!status) return h("p", { class: "empty" }, t("loading"));
    const problems = [...problemsOf(status, cluster), ...recordsOf(cluster, "warning")];
    return [
      h(
        "section",
        { class: "hero", "aria-labelledby": "health" },
        h(
          "div",
          null,
          h(
            "h1",
            { id: "health", tabindex: "-1", class: healthy(status, cluster) ? null : "ill" },
            headline(status, cluster),
          ),
          h("p", null, leads(status)),
          state.access && !may("read", "cluster") && h("p", null, t("health-partial")),
          cluster?.tolerated_failures >= 0 &&
            h("p", null, t("tolerates", { n: cluster.tolerated_failures })),
        ),
        cluster && figure(cluster),
        problems.length > 0 &&
          h(
            "ul",
            { class: "problems" },
            problems.map((problem) => h("li", null, describe(problem))),
          ),
      ),
      counts(),
      cluster ? this.nodes(cluster) : state.access && ownRules(state.access),
      h("div", { class: "columns" }, events(), rates()),
    ];
  }

  nodes(cluster) {
    const leads = cluster.node === cluster.leader;
    const elsewhere = cluster.leader && !leads;
    return h(
      "section",
      { "aria-label": t("nodes") },
      h(
        "ul",
        { class: "nodes" },
        cluster.members.map((member) => this.node(cluster, member)),
      ),
      elsewhere &&
        h(
          "p",
          { class: "quiet" },
          say("leaders-page", { leader: page(cluster.leader, cluster.leader_http) }),
        ),
    );
  }

  node(cluster, member) {
    const { id, connected, voter, lag, http, sync_seconds: sync, version } = member;
    const here = id === cluster.node;
    const role = member.role ?? (connected ? "follower" : "gone");
    return h(
      "li",
      { key: id, class: `node card ${role}` },
      h(
        "h2",
        null,
        h("i", { class: "dot" }),
        h("span", { class: "name" }, id),
        h("small", null, t(`role.${role}`)),
      ),
      h("p", null, here ? [http, " ", h("small", null, t("this-page"))] : page(http, http)),
      h("p", { class: "quiet" }, lagging(role, lag, cluster)),
      sync > 0 && h("p", { class: "quiet" }, t("sync-time", { time: latency(sync) })),
      version && h("p", { class: "quiet version" }, `raftcoord ${version}`),
      h(
        "div",
        { class: "acts" },
        role === "leader"
          ? this.handOver(cluster)
          : [voter && role !== "gone" && this.lead(cluster, id), this.remove(cluster, id)],
      ),
    );
  }

  handOver(cluster) {
    return action(t("hand-over"), cluster.leader, this.why(cluster), () =>
      this.transfer(null, "hand-over", cluster.leader),
    );
  }

  lead(cluster, id) {
    return action(t("let-lead"), id, this.why(cluster), () => this.transfer(id, "let-lead", id));
  }

  transfer(to, what, node) {
    return {
      title: t(`${what}-title`, { node }),
      text: t("transfer-text"),
      verb: t(what),
      run: async () =>
        t("now-leads", { node: (await ask("POST", "/v1/cluster/transfer", { to })).leader }),
    };
  }

  remove(cluster, id) {
    return action(t("remove"), id, this.why(cluster), () => ({
      title: t("remove-title", { node: id }),
      text: t("remove-text"),
      verb: t("remove"),
      run: async () => {
        await ask("DELETE", path("cluster", "members", id));
        return t("removed", { node: id });
      },
    }));
  }

  why(cluster) {
    const right = whyNot("admin", "cluster");
    if (right || cluster.node === cluster.leader) return right;
    return cluster.leader ? t("ask-leader", { leader: cluster.leader }) : t("no-leader");
  }
}

/** Render the user's rules, which take the place of the nodes without the right to see those. */
function ownRules({ identity, rules }) {
  if (may("read", "cluster")) return null; // the nodes are about to be loaded
  const text = ({ verb, kind, prefix }) => [verb, kind, prefix].filter(Boolean).join(" ");
  return h(
    "section",
    { class: "part", "aria-labelledby": "rules" },
    h("h2", { id: "rules" }, t("rules-of", { identity })),
    h(
      "ul",
      { class: "card guards" },
      rules.map((rule) => h("li", null, h("code", null, text(rule)))),
      h("li", { class: "quiet" }, t("nodes-hidden")),
    ),
  );
}

/** Return a link to another node's console. */
export const page = (text, http) => h("a", { href: `${location.protocol}//${http}/` }, text);

function headline(status, cluster) {
  if (status.cut_off) return t("cut-off");
  if (!status.leader) return t("no-leader");
  if (!healthy(status, cluster)) return t("not-all-is-well");
  if (recordsOf(cluster, "warning").some(({ code }) => code === "run-ages-unknown"))
    return t("runs-may-stall");
  return t(cluster ? "all-is-well" : "available");
}

function leads({ leader, term, node, cut_off }) {
  const name = (text) => h("b", { class: "name" }, text);
  if (!leader) return t(cut_off ? "cut-off-text" : "no-leader-text", { node });
  return leader === node
    ? say("this-leads", { leader: name(leader), term: String(term) })
    : say("other-leads", { leader: name(leader), term: String(term), node: name(node) });
}

function lagging(role, lag, { leader }) {
  if (role === "gone") return t("not-connected");
  if (role === "leader") return t("decides");
  if (lag === null) return leader ? t("lag-unknown", { leader }) : "";
  return lag === 0 ? t("up-to-date") : t("behind", { n: lag });
}

/** Draw the nodes in a circle, with lines from the leader to its followers. */
function figure({ members, leader, node }) {
  const first = Math.max(
    0,
    members.findIndex(({ id }) => id === leader),
  );
  const places = members.map((member, place) => {
    const angle = ((place - first) / members.length) * 2 * Math.PI - Math.PI / 2;
    const radius = members.length > 1 ? 62 : 0;
    return { ...member, x: radius * Math.cos(angle), y: radius * Math.sin(angle) };
  });
  const from = places[first];
  const lines = places.filter(({ id }) => id !== from.id);
  return h(
    "svg",
    { class: "figure", viewBox: "-95 -95 190 190", "aria-hidden": "true" },
    leader &&
      lines.map(({ id, x, y, connected }) =>
        h("line", {
          key: `l${id}`,
          x1: from.x,
          y1: from.y,
          x2: x,
          y2: y,
          class: connected ? null : "cut",
        }),
      ),
    places.map(({ id, x, y, connected }) =>
      h(
        "g",
        { key: id, class: id === leader ? "leads" : connected || id === node ? null : "cut" },
        h("circle", { cx: x, cy: y, r: "23" }),
        h("text", { x, y: y + 4.5 }, id.length > 6 ? `${id.slice(0, 5)}…` : id),
      ),
    ),
  );
}

function counts() {
  const found = state.numbers;
  if (!found) return null;
  const inState = (name) => found[`transactions-${name}`] ?? 0;
  const one = (what, value) =>
    h(
      "li",
      null,
      h(
        "a",
        { href: `#/${what}` },
        h("strong", null, number(value ?? 0)),
        h("span", null, t(value === 1 ? `count.${what}.one` : `count.${what}`)),
      ),
    );
  return h(
    "ul",
    { class: "counts" },
    one("locks", found.locks),
    one("sessions", found.sessions),
    one("rings", found.rings),
    one("transactions", inState("open") + inState("committed") + inState("undoing")),
  );
}
