// Sessions: their remaining time, and what each one holds.

import { h } from "../dom.js";
import { ask, look, path } from "../node.js";
import { json, link, meter, rest, short, shortLink } from "../parts/cells.js";
import { Detail, facts, section } from "../parts/detail.js";
import { action, whyNot } from "../parts/dialog.js";
import { List, emptyState, example } from "../parts/lists.js";
import { table } from "../parts/table.js";
import { left, may, state } from "../state.js";
import { duration, t } from "../texts.js";

const remaining = ({ ttl, expires_in }, read) =>
  meter(rest(expires_in, read), left(expires_in, read) / ttl);

export const list = new List("sessions", {
  id: ({ id }) => id,
  query: () => ({ own: may("read", "sessions") ? null : true }),
  note: () =>
    state.access && !may("read", "sessions") && h("p", { class: "note" }, t("own-sessions")),
  empty: () => emptyState(t("no-sessions"), example("POST", "/v1/sessions", { ttl: 60 })),
  columns: [
    { name: "session", cell: ({ id }) => link("sessions", id) },
    { name: "about", kind: "text", cell: ({ meta }) => json(meta) },
    {
      name: "ttl",
      kind: "number time tablet",
      cell: ({ ttl }) => duration(ttl),
      sortBy: ({ ttl }) => ttl,
    },
    { name: "time-left", kind: "time", cell: remaining, sortBy: ({ expires_in }) => expires_in },
  ],
});

export const detail = new Detail("sessions", {
  concerns: ["sessions", "locks", "elections", "rings", "transactions"],
  async fetch(id) {
    const reads = [look(path("sessions", id)), look(path("sessions", id, "holdings"))];
    const [session, holdings] = await Promise.all(reads);
    return { ...session, held: flatten(holdings), hidden: holdings.hidden };
  },
  title: (id) => t("session-title", { id }),
  actions: end,
  body: (session, read) => [
    facts({
      "ttl": duration(session.ttl),
      "time-left": remaining(session, read),
      "opened-by": session.identity,
      "about": json(session.meta),
    }),
    holdingsOf(session),
  ],
});

/** Return a session's holdings as one list of {role, kind, name, owner, token}. */
function flatten({ locks, elections, waits, members, former_members, transactions, keys }) {
  const inRing = (role, { ring, id }) => ({ role, kind: "rings", name: ring, owner: id });
  return [
    locks.map((lock) => ({ ...lock, role: "lock", kind: "locks" })),
    elections.map((election) => ({ ...election, role: "election", kind: "elections" })),
    waits.map((wait) => ({ ...wait, role: `wait-${wait.kind}` })),
    members.map((member) => inRing("member", member)),
    former_members.map((member) => inRing("former-member", member)),
    transactions.map((id) => ({ role: "transaction", kind: "transactions", name: id })),
    keys.map((key) => ({ role: "key", kind: "keys", name: key })),
  ].flat();
}

const HOLDING_COLUMNS = [
  { name: "kind", cell: ({ role }) => t(`holding.${role}`) },
  { name: "name", kind: "main", cell: ({ kind, name }) => shortLink(kind, name) },
  { name: "acts-as", kind: "text", cell: ({ owner }) => owner && short(owner) },
  { name: "token", kind: "number tablet", cell: ({ token }) => token && String(token) },
];

function holdingsOf({ held, hidden }) {
  const id = ({ role, name, owner }) => JSON.stringify([role, name, owner]);
  return section(
    "holdings",
    held.length > 0 && table(t("holdings"), HOLDING_COLUMNS, held, { id, lines: true, most: 50 }),
    held.length + hidden === 0 && h("p", { class: "empty card" }, t("holds-nothing")),
    hidden > 0 && h("p", { class: "note" }, t("holds-hidden", { n: hidden })),
  );
}

function end(session) {
  const id = String(session.id);
  const why = session.identity === state.access.identity ? null : whyNot("admin", "sessions");
  return action(t("end-session"), id, why, () => ({
    title: t("end-session-title", { id }),
    text: t("end-session-text"),
    verb: t("end-session"),
    run: async () => {
      await ask("DELETE", path("sessions", id));
      return t("session-ended", { id });
    },
  }));
}
