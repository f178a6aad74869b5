// Capacity: the memory budget, each feature's use of it, and changes to the limits.

import { h } from "../dom.js";
import { Refused, ask, look } from "../node.js";
import { full, meter, quiet } from "../parts/cells.js";
import { action, whyNot } from "../parts/dialog.js";
import { table } from "../parts/table.js";
import { duration, has, number, size, t } from "../texts.js";
import { describe, recordsOf } from "./health.js";

/** The account of the tables that belong to no feature. It has no limit of its own. */
const OTHER = "other";

export class Capacity {
  concerns = [];
  budget = null;
  refused = null;

  async load() {
    try {
      Object.assign(this, { budget: await look("/v1/budget"), refused: null });
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      this.refused = error.message;
    }
  }

  show() {
    const head = h("div", { class: "head" }, h("h1", { tabindex: "-1" }, t("capacity")));
    if (this.refused) return [head, h("p", { class: "empty card" }, this.refused)];
    if (!this.budget) return [head, h("p", { class: "empty" }, t("loading"))];
    const features = table(t("capacity"), this.columns(), this.budget.features, {
      id: ({ name }) => name,
    });
    return [head, this.summary(this.budget), features, this.identities(this.budget)];
  }

  identities({ identities, memory, used: total }) {
    const columns = [
      { name: "largest-identities", kind: "main", cell: ({ name }) => owner(name) },
      { name: "memory-used", cell: ({ used }) => meter(size(used), used / (memory ?? total)) },
    ];
    const rows = identities.map((one, rank) => ({ ...one, rank }));
    const content = table(t("largest-identities"), columns, rows, { id: ({ rank }) => rank });
    return rows.length > 0 && h("section", { class: "identities" }, content);
  }

  summary({ memory, used, shrink, ...health }) {
    const texts = [...recordsOf(health, "problem"), ...recordsOf(health, "warning")].map(describe);
    const values = { used: size(used), budget: memory && size(memory) };
    return h(
      "section",
      { class: "budget" },
      h("p", null, t(memory ? "budget-use" : "use-without-budget", values), this.change("memory")),
      h("p", null, t(shrink ? "shrinking-on" : "shrinking-off"), this.toggleShrink(!shrink)),
      texts.length > 0 &&
        h(
          "ul",
          { class: "problems" },
          texts.map((text) => h("li", null, text)),
        ),
    );
  }

  columns() {
    const bytes = (value) => (value === null ? "–" : size(value));
    return [
      { name: "feature", kind: "main", cell: ({ name }) => title(name) },
      {
        name: "memory-used",
        cell: ({ used, free, low }) =>
          meter(size(used), free === null ? 0 : used / (used + free || 1), low),
      },
      { name: "memory-limit", kind: "number", cell: ({ limit }) => bytes(limit) },
      { name: "memory-free", kind: "number", cell: ({ free }) => bytes(free) },
      { name: "memory-rows", kind: "number", cell: ({ rows }) => number(rows) },
      {
        name: "time-left",
        cell: ({ seconds_left }) => (seconds_left === null ? "–" : duration(seconds_left)),
      },
      {
        name: "largest-owner",
        cell: ({ largest }) =>
          largest && [owner(largest.name), h("small", null, size(largest.used))],
      },
      { name: "actions", kind: "acts", cell: ({ name }) => name !== OTHER && this.change(name) },
    ];
  }

  change(name) {
    return action(t("change-limit"), title(name), whyNot("admin", "cluster"), () => ({
      title: t("change-limit-title", { name: title(name) }),
      text: t("change-limit-text"),
      field: t("memory-limit"),
      verb: t("change-limit"),
      run: async (value) => {
        const { exceeded, limits } = await ask("POST", "/v1/budget", { [name]: value });
        // A cluster's first budget also turns on the default limits of the features.
        const warn = (one) => t("limit-below-use", { name: title(one.name), used: size(one.used) });
        const warnings = exceeded.map(warn);
        if (limits[name] === null && parseFloat(value) === 0)
          warnings.push(t("zero-removes-limit", { name: title(name) }));
        return warnings.join(" ") || t("setting-changed");
      },
    }));
  }

  toggleShrink(shrink) {
    const verb = t(shrink ? "turn-on" : "turn-off");
    return action(verb, t("shrinking"), whyNot("admin", "cluster"), () => ({
      title: t("shrinking"),
      text: t("shrinking-text"),
      verb,
      run: async () => {
        await ask("POST", "/v1/budget", { shrink });
        return t("setting-changed");
      },
    }));
  }
}

const title = (name) => (has(`feature.${name}`) ? t(`feature.${name}`) : name);

function owner(name) {
  return name ? full(name) : quiet(t(name === null ? "owner-hidden" : "owner-anonymous"));
}
