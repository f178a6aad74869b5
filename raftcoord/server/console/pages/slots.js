// Slots: the names that have any, and the slots of one name, last first.

import { h } from "../dom.js";
import { path } from "../node.js";
import { age, full, json, rest, short, shortLink } from "../parts/cells.js";
import { backLink } from "../parts/detail.js";
import { whyNot } from "../parts/dialog.js";
import { List, emptyState, example, examplePath } from "../parts/lists.js";
import { route } from "../router.js";
import { may, state } from "../state.js";
import { t } from "../texts.js";

const message = (text) => h("p", { class: "empty card" }, text);

export const list = new List("once", {
  named: true,
  id: ({ name }) => name,
  entries: (page) => page.names,
  empty() {
    const claim = example("POST", `${examplePath("once", "report")}/monday`, { owner: "me" });
    return emptyState(t("no-slots"), claim);
  },
  columns: [
    { name: "name", kind: "main", cell: ({ name }) => shortLink("once", name) },
    { name: "last-slot", kind: "text", cell: ({ last }) => last && short(last.slot) },
    { name: "claimant", kind: "text tablet", cell: ({ last }) => last && short(last.claimant.owner) },
    {
      name: "claimed-for",
      kind: "number time",
      cell: ({ last }, read) => age(last?.claimant.claimed_ago, read),
      sortBy: ({ last }) => last?.claimant.claimed_ago,
    },
  ],
});

const SLOT_COLUMNS = [
  { name: "slot", kind: "main", cell: ({ slot }) => short(slot) },
  { name: "claimant", kind: "text", cell: ({ owner }) => short(owner) },
  { name: "about", kind: "text desktop", cell: ({ meta }) => json(meta) },
  { name: "claimed-for", kind: "number time", cell: (one, read) => age(one.claimed_ago, read) },
  { name: "time-left", kind: "number time tablet", cell: (one, read) => rest(one.expires_in, read) },
];

let current = null;

/** Return the list for the name in the URL. Another name begins at its first page. */
function slots() {
  const { name } = route;
  if (current?.name !== name) {
    current = new List("once", {
      name,
      id: ({ slot }) => slot,
      source: () => path("once", name),
      query: () => ({ descending: true }),
      entries: (page) => page.slots.map(({ slot, claimant }) => ({ slot, ...claimant })),
      empty: () => message(t("missing.once")),
      columns: SLOT_COLUMNS,
    });
  }
  return current;
}

export const detail = {
  concerns: ["once"],
  async load() {
    if (may("read", "once", route.name)) await slots().load();
  },
  show() {
    const why = state.access && whyNot("read", "once", route.name);
    return [
      backLink("once"),
      h("div", { class: "head detail" }, h("h1", { tabindex: "-1" }, full(route.name))),
      why ? message(why) : slots().body(),
    ];
  },
};
