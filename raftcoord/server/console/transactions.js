// Transactions: decisions, acknowledgements and failing callbacks.

import { action } from "./dialog.js";
import { h } from "./dom.js";
import { List, example, emptyState, table, whyNot } from "./lists.js";
import { ask, path } from "./node.js";
import { left, state } from "./state.js";
import { duration, has, number, t } from "./texts.js";

const STATES = ["open", "committed", "aborted", "finished"];
const MARKS = { commit: "✓", abort: "✗" };

export class Transactions {
  constructor(changed) {
    this.changed = changed;
    this.concerns = ["transactions"];
    this.state = "open";
    this.list = new List("transactions", changed, { query: () => ({ state: this.state }) });
  }

  load() {
    return this.list.load();
  }

  show() {
    const columns = [
      [t("transaction"), "main"],
      [t("state")],
      [t("participants")],
      [t("time-left")],
      [t("actions"), "acts"],
    ];
    const rows = (found) => found.map((one) => ({ key: one.id, cells: this.cells(one) }));
    const first = example("POST", "/v1/transactions", {
      participants: ["orders-db", "stock-db"],
      timeout: 60,
    });
    return [
      h("div", { class: "head" }, h("h1", null, t("transactions")), this.choice()),
      this.list.show(
        (found) => table(t("transactions"), columns, rows(found)),
        () =>
          this.state === "open"
            ? emptyState(t("no-transactions"), first)
            : h("p", { class: "empty card" }, t("none-so")),
      ),
    ];
  }

  choice() {
    const choose = (event) => {
      this.state = event.target.value;
      this.list.rows = null;
      this.list.restart();
    };
    const one = (wanted) => {
      const count = state.numbers?.[`transactions-${wanted}`];
      return h(
        "label",
        null,
        h("input", {
          type: "radio",
          name: "state",
          value: wanted,
          checked: wanted === this.state,
          onchange: choose,
        }),
        h("span", null, t(`state.${wanted}`), count ? h("small", null, number(count)) : null),
      );
    };
    return h(
      "fieldset",
      { class: "choice" },
      h("legend", { class: "unseen" }, t("state")),
      STATES.map(one),
    );
  }

  cells(one) {
    const reason =
      one.reason && (has(`reason.${one.reason}`) ? t(`reason.${one.reason}`) : one.reason);
    return [
      [
        h("span", { class: "name" }, one.key ?? String(one.id)),
        one.key && h("small", null, t("number", { id: String(one.id) })),
      ],
      [
        h("span", { class: `badge ${one.state}` }, t(`state.${one.state}`)),
        reason && h("small", null, reason),
      ],
      h(
        "ul",
        { class: "participants" },
        Object.entries(one.participants).map(([name, part]) => participant(name, part, one)),
      ),
      one.expires_in === undefined ? "" : duration(left(one.expires_in, this.list.read)),
      this.actions(one),
    ];
  }

  actions(one) {
    const decided = one.state === "committed" || one.state === "aborted";
    const called = Object.values(one.participants).some(
      ({ acked, callback }) => callback && !acked,
    );
    return [
      one.state === "open" && this.action(one, "rollback", "write"),
      decided && called && this.action(one, "retry", "write"),
      one.state === "committed" && this.action(one, "forget", "admin"),
    ];
  }

  action({ id }, what, verb) {
    const name = String(id);
    return action(t(what), name, whyNot(verb, "transactions"), () => ({
      title: t(`${what}-title`, { id: name }),
      text: t(`${what}-text`),
      verb: t(what),
      done: this.changed,
      run: async () => {
        await ask("POST", path("transactions", name, what));
        return t(`${what}-done`, { id: name });
      },
    }));
  }
}

function participant(name, { vote, acked, callback }, { decision }) {
  const voteText = vote ? t(`vote.${vote}`) : t("no-vote");
  const done = decision && (acked ? t("carried-out") : t("not-carried-out"));
  return h(
    "li",
    { key: `_${name}`, class: acked ? "acked" : null },
    h("span", { "aria-hidden": "true" }, MARKS[vote] ?? "·"),
    h("span", { class: "name" }, name),
    h("small", null, done ? `${voteText}, ${done}` : voteText),
    callback?.error &&
      !acked &&
      h(
        "small",
        { class: "refusal" },
        t("callback-failed", { n: callback.attempts, error: callback.error }),
      ),
  );
}
