// Transactions: their states and decisions, and the actions of an operator.

import { h } from "../dom.js";
import { Refused, ask, look, lookText, path } from "../node.js";
import { age, badge, json, link, rest, sessionLink, short } from "../parts/cells.js";
import { Detail, facts, section } from "../parts/detail.js";
import { action, whyNot } from "../parts/dialog.js";
import { List, emptyState, example } from "../parts/lists.js";
import { searchField, spacesNote } from "../parts/search.js";
import { href, route, withQuery } from "../router.js";
import { prefixFor, prefixesFor, state } from "../state.js";
import { has, number, say, t } from "../texts.js";
import { countStates, isUnknownSaga } from "./matches.js";
import { retryAll } from "./retries.js";
import {
  currentStep,
  currentWait,
  describePause,
  functionOf,
  guarded,
  hasRow,
  holderOf,
  hookOf,
  isBuiltIn,
  isRun,
  isSettling,
  isUnfinished,
  pendingOf,
  refusedStep,
  undoneOnce,
  unfinishedHooks,
  worker,
} from "./runs.js";
import { lastError, timeline } from "./timeline.js";
import { namesIn } from "./values.js";

/** The filters of the list; the first is the default. A node's list of all omits lost ones. */
const FILTERS = ["open", "committed", "undoing", "aborted", "finished", "all", "lost"];
const TONES = {
  queued: "idle",
  committed: "warn",
  undoing: "warn",
  settling: "idle",
  aborted: "idle",
  lost: "ill",
};
const BEGIN = { participants: ["orders-db", "stock-db"], timeout: 60 };

const OUTCOMES = ["commit", "abort"];
/** The filters that can match either outcome. Any other state implies its outcome. */
const WITH_OUTCOMES = ["finished", "all"];

const PROBLEMS = ["any", "failing", "overdue", "unattended"];

const problem = () => PROBLEMS.find((one) => one === route.query.get("problem")) ?? null;
const saga = () => route.query.get("saga") || null;
const outcome = () => OUTCOMES.find((one) => one === route.query.get("outcome")) ?? null;
const chosen = () =>
  FILTERS.find((one) => one === route.query.get("state")) ??
  (outcome() || problem() ? "all" : FILTERS[0]);
const stateOf = (one) => (one.undoing ? "undoing" : one.state);
/** Return whether filters or rules select among the transactions that the node's gauges count. */
const isNarrowed = () => list.prefixes()[0] !== "" || list.isSparse();
const nameOf = ({ key, id }) => key ?? String(id);

export const list = new List("transactions", {
  named: true,
  id: ({ id }) => id,
  query: () => ({
    state: chosen() === "all" ? null : chosen(),
    outcome: outcome(),
    saga: saga(),
    problem: problem(),
    problems: true,
  }),
  isSparse: () => Boolean(problem() || saga()),
  async summarize({ entries, next }) {
    const [counts, hasNoRun] = await Promise.all([
      isNarrowed() && countStates(list.prefixes(), { saga: saga(), problem: problem() }),
      saga() && !entries.length && !next && isUnknownSaga(saga()),
    ]);
    return { counts, hasNoRun };
  },
  controls: () => searchField("saga", "saga"),
  note: () => [
    spacesNote("saga"),
    h("div", { key: "filters", class: "filters" }, states(), outcomes()),
    h("div", { key: "problems", class: "filters" }, problems(), retryAll(list, saga())),
    hint(),
    list.current?.incomplete &&
      h("p", { key: "incomplete", class: "note warn" }, t("runs-incomplete")),
  ],
  empty: () =>
    chosen() === "open" && !list.isSparse()
      ? emptyState(t("no-transactions"), firstTransaction())
      : h("p", { class: "empty card" }, whyEmpty()),
  columns: [
    {
      name: "transaction",
      kind: "main",
      cell: (one) => short(nameOf(one), href("transactions", one.id)),
    },
    { name: "state", cell: stateBadge },
    { name: "progress", kind: "text", cell: progress },
    {
      name: "age",
      kind: "number time",
      cell: (one, read) => age(one.age, read),
      sortBy: ({ id }) => -id, // only sagas and TCC have an age, but ids rise with time
    },
    { name: "actions", kind: "acts desktop", cell: actions },
  ],
});

function whyEmpty() {
  if (!saga()) return t("none-so");
  if (saga().includes("/")) return t("saga-name-alone");
  return t(list.current.hasNoRun ? "saga-unknown" : "saga-no-match", { saga: saga() });
}

/** Return an example command. A rule with a prefix covers only transactions with such a key. */
function firstTransaction() {
  const prefix = prefixFor("transactions");
  return example("POST", "/v1/transactions", prefix ? { key: `${prefix}42`, ...BEGIN } : BEGIN);
}

/** Return the text that counts the matches in a state, or null if there are none or no count. */
function countOf(wanted) {
  const gauge = { n: state.numbers?.[`transactions-${wanted}`] };
  const { n, hasMore } = (isNarrowed() ? list.current?.counts?.[wanted] : gauge) ?? {};
  if (hasMore) return `≥${number(n)}`;
  return n > 0 ? number(n) : null;
}

function states() {
  const choice = (wanted) => {
    const count = countOf(wanted);
    const query = { state: wanted, outcome: WITH_OUTCOMES.includes(wanted) ? outcome() : null };
    return h(
      "a",
      { href: withQuery(query), "aria-current": wanted === chosen() && "true" },
      t(`state.${wanted}`),
      count && h("small", null, count),
    );
  };
  return choices(t("state"), FILTERS.map(choice));
}

function outcomes() {
  const choice = (wanted) =>
    h(
      "a",
      { href: withOutcome(wanted), "aria-current": wanted === outcome() && "true" },
      wanted ? t(`decision.${wanted}`) : t("any-outcome"),
    );
  return choices(t("outcome"), [null, ...OUTCOMES].map(choice));
}

/** Render the filter by problem. Choosing one shows all states, so that none hides a match. */
function problems() {
  const choice = (wanted) =>
    h(
      "a",
      {
        href: withQuery(wanted ? { problem: wanted, state: null, outcome: null } : { problem: null }),
        "aria-current": wanted === problem() && "true",
      },
      t(`run-problem.${wanted ?? "unfiltered"}`),
    );
  return choices(t("run-problem"), [null, ...PROBLEMS].map(choice));
}

const choices = (label, links) =>
  h("nav", { class: "choice", "aria-label": label }, h("span", null, label), links);

function withOutcome(wanted) {
  const keepsState = wanted === null || WITH_OUTCOMES.includes(chosen());
  return withQuery({ outcome: wanted, state: keepsState ? chosen() : "all" });
}

function hint() {
  if (chosen() === "lost") return h("p", { class: "note" }, t("lost-text"));
  const all = h("a", { href: withOutcome("abort") }, t("all-aborts"));
  return chosen() === "aborted" && h("p", { class: "note" }, say("aborted-text", { link: all }));
}

/** Return whether a request that is still needed fails. */
function isFailing(one) {
  const isNeeded = ({ callback }) => callback || isUnfinished(one);
  return Object.values(one.participants).some((part) => lastError(one, part) && isNeeded(part));
}

/** Return the state, or a more exact word for a run that has nothing to do yet. */
function shownState(one) {
  if (one.queued) return "queued";
  if (currentWait(one) !== undefined) return "waiting";
  return isSettling(one) ? "settling" : stateOf(one);
}

/** Render the state. That of a finished transaction does not tell its decision. */
function stateBadge(one) {
  const shown = shownState(one);
  // A run that has failed and now hangs or lacks a worker needs more than a retry.
  const gravest = one.problems?.at(-1) ?? (isFailing(one) && "failing");
  if (gravest) {
    const values = { state: t(`state.${shown}`), problem: t(`run-problem.${gravest}`) };
    return badge(t("state-with-problem", values), "ill");
  }
  if (shown !== "finished") return badge(t(`state.${shown}`), TONES[shown]);
  const text = t("finished-with", { decision: t(`decision.${one.decision}`) });
  return badge(text, one.decision === "abort" ? "idle" : "");
}

function reasonOf(one) {
  const name = refusedStep(one);
  if (name !== undefined) {
    // A wait that times out votes like a step that refuses without a result.
    const mayBeWait = hasRow(one) && !("result" in one.participants[name]);
    return t(mayBeWait ? "step-refused-or-timed-out" : "step-refused", { name });
  }
  if (one.reason === "rollback" && hasRow(one)) return t("cancelled-or-rolled-back");
  return has(`reason.${one.reason}`) ? t(`reason.${one.reason}`) : one.reason;
}

/** Describe on one line what a transaction waits for, or why it was aborted. */
function progress(one, read) {
  const line = (text, tone = "") => h("span", { class: `clipped ${tone}`, title: text }, text);
  if (one.queued) return line(t("queued-text"), "quiet");
  const pause = describePause(one, read);
  if (pause) return line(pause, "quiet");
  const called = (name) => functionOf(name, one.undoing);
  const parts = Object.entries(one.participants);
  const failing = parts.filter(([, part]) => lastError(one, part));
  const shown = failing.find(([name]) => name === one.step) ?? failing[0];
  if (shown) return line(`${called(shown[0])}: ${lastError(one, shown[1])}`, "refusal");
  const step = isUnfinished(one) ? currentStep(one) : one.step;
  if (step && one.state !== "lost") return line(t("at-step", { name: called(step) }));
  if (one.reason) return line(reasonOf(one), "quiet");
  if (one.state === "finished" || isRun(one)) return null;
  const done = parts.filter(([, part]) => (one.decision ? part.acked : part.vote)).length;
  return line(t(one.decision ? "n-acknowledged" : "n-voted", { n: done, all: parts.length }));
}

export const detail = new Detail("transactions", {
  fetch: fetchTransaction,
  title: (id, one) => one?.key ?? t("transaction-title", { id }),
  actions,
  body: (one, read) => [
    one.state === "lost" && h("p", { class: "note warn" }, t("lost-one-text")),
    facts({
      "state": stateBadge(one),
      "reason": reasonOf(one),
      "progress": describePause(one, read),
      "kind": one.ask && t(`ask.${one.ask}`),
      "transaction-id": String(one.id),
      "age": age(one.age, read),
      "times-out-in": one.queued ? t("timeout-not-started") : rest(one.expires_in, read),
      "run-worker": worker(one, read),
      "session": sessionLink(one.session),
      "about": json(one.meta),
    }),
    one.shrunk && h("p", { class: "empty card" }, t("shrunk")),
    !one.shrunk && // the reason names the refusing step, and no other is left
      one.order.length > 0 &&
      section(one.ask === "in_order" ? "steps" : "participants", timeline(one, read)),
    one.guards && section("guards", guards(one)),
  ],
});

/** Fetch a transaction. A node shows a lost one only in the list of that state. */
async function fetchTransaction(id) {
  // JavaScript would move steps with numeric names, such as dtm's branch 10, to the front.
  const ordered = (one, text) => ({ ...one, order: namesIn(text, "participants") });
  try {
    const text = await lookText(path("transactions", id));
    const one = ordered(JSON.parse(text), text);
    const [holder, problems] = await Promise.all([holderOf(one), problemsOf(one)]);
    return { ...one, holder, problems };
  } catch (error) {
    if (!(error instanceof Refused && error.problem.type?.endsWith("outcome-lost"))) throw error;
    for (const prefix of prefixesFor("transactions")) {
      const query = { state: "lost", prefix, after: Number(id) - 1, limit: 1 };
      const text = await lookText("/v1/transactions", query);
      const [lost] = JSON.parse(text).transactions;
      if (lost?.id === Number(id)) return ordered(lost, text);
    }
    throw error;
  }
}

/** Fetch the problems of a run, which only a list has. */
async function problemsOf(one) {
  if (!isRun(one) || !isUnfinished(one)) return undefined;
  const { transactions } = await look(path("transactions"), { key: one.key, problems: true });
  return transactions[0]?.problems;
}

function guards(one) {
  const item = (guard) => {
    const { lock, token, ring, version, key, member, session, partition } = guard;
    const ofRing = member ? "owner" : partition === undefined ? "version" : "partition";
    const kind = lock ? "lock" : ring ? ofRing : "session";
    const target = lock ? link("locks", lock) : ring ? link("rings", ring) : sessionLink(session);
    const texts = { token: String(token), version: String(version), partition: String(partition) };
    const values = { target, key, member, ...texts };
    const failed = JSON.stringify(guard) === JSON.stringify(one.guard);
    return h("li", null, say(`guard.${kind}`, values), " ", failed && badge(t("failed"), "ill"));
  };
  return h("ul", { class: "card guards" }, one.guards.map(item));
}

function actions(one) {
  const parts = Object.values(one.participants);
  const canRetry = parts.some(({ callback, failure }) => callback?.active || failure);
  const canForget = has(`forget-text.${stateOf(one)}`);
  return [
    canRetry && button(one, "retry", "write", () => [t("retry-text")]),
    one.state === "open" && button(one, "rollback", "write", rollbackTexts),
    canForget && button(one, "forget", "admin", forgetTexts),
  ];
}

const rollbackTexts = (one) => [
  t(isRun(one) ? "rollback-run-text" : "rollback-text"),
  hasRow(one) && t("rollback-row"),
];

function forgetTexts(one) {
  const ofRun = `forget-run-text.${stateOf(one)}`;
  const undone = undoneOnce(one);
  const left = pendingOf(one).filter((name) => !undone.includes(name));
  const isUndone = undone.length > 0 && left.every(hookOf);
  const hooks = unfinishedHooks(one).filter((name) => !isBuiltIn(name));
  return [
    !isUndone && t(isRun(one) && has(ofRun) ? ofRun : `forget-text.${stateOf(one)}`),
    undone.length > 0 && t("forget-second-undos", { steps: undone.join(", ") }),
    hooks.length > 0 && t("forget-hooks", { hooks: hooks.join(", ") }),
    left.length > 0 && hasRow(one) && t("forget-row"),
  ];
}

/** Render an action. `texts` takes the transaction, and returns the sentences of the dialog. */
function button(one, what, verb, texts) {
  const name = nameOf(one);
  const keyOrGid = one.key?.replace(/^dtm\//, "");
  const run = async () => {
    await ask("POST", path("transactions", one.id, what));
    return t(`${what}-done`, { id: name });
  };
  const needsLock = what === "forget" && isUnfinished(one) && isRun(one);
  return action(t(what), name, whyNot(verb, "transactions", keyOrGid), () => ({
    title: t(`${what}-title`, { id: name }),
    text: texts(one).filter(Boolean).join(" "),
    verb: t(what),
    ...(needsLock ? guarded(one, run) : { run }),
  }));
}
