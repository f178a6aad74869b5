// Elections: leaders and their published values.

import { h } from "../dom.js";
import { ask, path } from "../node.js";
import {
  age,
  ago,
  full,
  holder,
  json,
  quiet,
  rest,
  sessionLink,
  shortLink,
} from "../parts/cells.js";
import { Detail, facts, section } from "../parts/detail.js";
import { action, whyNot } from "../parts/dialog.js";
import { List, emptyState, example, examplePath } from "../parts/lists.js";
import { say, t } from "../texts.js";
import { WAITING, queueOf } from "./locks.js";

const CAMPAIGN = { owner: "me", ttl: 60, value: "10.0.0.1" };

export const list = new List("elections", {
  named: true,
  id: ({ name }) => name,
  empty: () =>
    emptyState(
      t("no-elections"),
      example("POST", `${examplePath("elections", "mailer")}/campaign`, CAMPAIGN),
    ),
  columns: [
    { name: "election", kind: "main", cell: ({ name }) => shortLink("elections", name) },
    {
      name: "leader",
      kind: "text",
      cell: ({ leader }) => (leader ? holder(leader) : quiet(t("nobody"))),
    },
    { name: "token", kind: "number tablet", cell: ({ leader }) => leader && String(leader.token) },
    { name: "value", kind: "text desktop", cell: ({ value }) => json(value) },
    WAITING,
    {
      name: "leads-for",
      kind: "number time",
      cell: ({ leader }, read) => age(leader?.elected_ago, read),
      sortBy: ({ leader }) => leader?.elected_ago,
    },
    { name: "actions", kind: "acts tablet", cell: depose },
  ],
});

export const detail = new Detail("elections", {
  exists: ({ leader, last, queue }) => leader || last || queue,
  actions: depose,
  body: (election, read) => [term(election, read), valueOf(election, read), queueOf(election)],
});

/** Render the current term, or the last one while the election is vacant. */
function term({ leader, last }, read) {
  const { owner, token, session, meta, expires_in, ended_ago } = leader ?? last ?? {};
  return facts({
    "leader": leader ? full(owner) : quiet(t("nobody")),
    "last-leader": !leader && last && full(owner),
    "token": token && String(token),
    "session": sessionLink(session),
    "leads-for": age(leader?.elected_ago, read),
    "time-left": rest(expires_in, read),
    "vacant-for": age(ended_ago, read),
    "about": json(meta),
  });
}

function valueOf({ value, value_token, value_ago }, read) {
  if (value === null) return null;
  const origin = { time: ago(value_ago, read), token: String(value_token) };
  return section(
    "value",
    h("pre", { class: "card value" }, JSON.stringify(value, null, 2)),
    h("p", { class: "note" }, say("value-set", origin)),
  );
}

function depose({ name, leader }) {
  if (!leader) return null;
  return action(t("depose"), name, whyNot("admin", "elections", name), () => ({
    title: t("depose-title", { name }),
    text: t("depose-text", { owner: leader.owner }),
    verb: t("depose"),
    run: async () => {
      // The token spares a leader that was elected while the dialog was open.
      const { token } = await ask("DELETE", `${path("elections", name)}?token=${leader.token}`);
      return t(token === null ? "deposed-none" : "deposed", { name });
    },
  }));
}
