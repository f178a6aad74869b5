// The steps of a saga, or the participants of another transaction, each with its attempts.

import { h } from "../dom.js";
import { ago, badge, full, json } from "../parts/cells.js";
import { left } from "../state.js";
import { duration, moment, t } from "../texts.js";
import {
  currentStep,
  currentWait,
  explained,
  hookOf,
  isBuiltIn,
  isHidden,
  isRun,
  isUnfinished,
  pauseLeft,
  undoneOnce,
} from "./runs.js";

/** Attempts that a node keeps per participant: `KEPT_ATTEMPTS` of `bounds.py`. */
const KEPT = 8;

/** The mark and the tone of each result of `statusOf`. */
const LOOKS = {
  done: ["✓", ""],
  voted: ["✓", ""],
  current: ["…", "warn"],
  waiting: ["…", "idle"],
  "awaits-signal": ["…", ""],
  "undone-once": ["↩", "idle"],
  due: ["…", "warn"],
  failing: ["!", "ill"],
  "undo-failing": ["↩", "ill"],
  refused: ["✗", "ill"],
  unacknowledged: ["…", "warn"],
  "not-undone": ["↩", "warn"],
  unknown: ["?", "warn"],
  undone: ["↩", "idle"],
  "not-started": ["", "idle"],
  "no-vote": ["", "idle"],
  "not-done": ["…", "warn"],
  "not-called": ["", "idle"],
};

/** Start of the failure with which a worker of 0.8.0 ends a hook that has refused. */
const REFUSAL = /^[\w.]*\bStepRefused\b/;

/** Render the participants in their `order`; a built-in one only while it holds up the run. */
export function timeline(transaction, read) {
  const isSaga = transaction.ask === "in_order";
  let isReached = true;
  const items = transaction.order.map((name) => {
    const part = transaction.participants[name];
    const status = hookOf(name)
      ? hookStatus(transaction, name, part)
      : statusOf(transaction, name, part, isReached);
    if (isSaga && part.vote !== "commit") isReached = false;
    const error = lastError(transaction, part);
    const holdsUp = isUnfinished(transaction) && (error || name === currentStep(transaction));
    if (isBuiltIn(name) && !holdsUp) return null;
    const end = part.pause > 0 && pauseEnd(transaction, name, read);
    return step(name, part, { status, error, end }, read);
  });
  return h("ol", { class: isSaga ? "card timeline ordered" : "card timeline" }, items);
}

/** Return the key of `LOOKS` for a participant. `isReached`: all earlier steps have succeeded. */
function statusOf(transaction, name, part, isReached) {
  const { ask, state, decision } = transaction;
  const { vote, acked, attempts, callback } = part;
  if (name === currentWait(transaction)) return "awaits-signal";
  if (vote === "abort") return "refused";
  if (decision === "commit") return acked || isRun(transaction) ? "done" : "unacknowledged";
  if (decision === "abort") {
    if (ask && lastError(transaction, part)) return "undo-failing";
    if (undoneOnce(transaction).includes(name)) return "undone-once";
    if (!acked) return ask ? "not-undone" : "unacknowledged";
    return isReached || vote || attempts ? "undone" : "not-started";
  }
  if (vote) return ask === "in_order" ? "done" : "voted";
  if (state === "lost") return "unknown"; // it may have run after the backup
  if (lastError({ decision }, part)) return "failing";
  if (callback?.active) return "current";
  if (name === currentStep(transaction)) return turnStatus(transaction);
  return ask === "in_order" ? "not-started" : "no-vote";
}

/** Return the key of `LOOKS` for the step that has its turn. Only a run's lock shows a worker. */
function turnStatus(transaction) {
  if (transaction.holder) return "current";
  const isFree = transaction.queued || (isRun(transaction) && !isHidden(transaction));
  return isFree ? "waiting" : "due";
}

/** Return the key of `LOOKS` for a hook, whose vote means nothing. */
function hookStatus({ state, decision }, name, part) {
  if (state === "lost") return "unknown";
  if (!decision) return "not-started";
  if (hookOf(name) !== decision) return "not-called";
  if (part.acked) return REFUSAL.test(part.attempts?.at(-1)?.text ?? "") ? "refused" : "done";
  return lastError({ decision }, part) ? "failing" : "not-done";
}

/** Return the error of the request that a participant keeps failing, if any. */
export function lastError({ decision }, { callback, attempts, vote, acked, pause, failure }) {
  const last = attempts?.at(-1);
  if (acked || last?.ongoing) return null;
  if (pause !== undefined && !failure) return null; // an attempt that pauses is not in the history
  if (callback) return callback.active && callback.attempts > 0 ? callback.error : null;
  // A worker records only its failures, so the last attempt of a finished step can be one.
  const isCurrent = last?.decision === decision && (decision !== null || !vote);
  return isCurrent && last.failed ? last.text || t("failed") : null;
}

/** Say when a participant's pause ends, also by the browser's clock. */
function pauseEnd(transaction, name, read) {
  const seconds = pauseLeft(transaction, name, read);
  const values = { time: duration(seconds), at: moment(new Date(Date.now() + seconds * 1000)) };
  return transaction.decision ? t("second-undo-in", values) : t("deadline-in", values);
}

function step(name, part, { status, error, end }, read) {
  const { callback, failure, attempts = [] } = part;
  const [mark, tone] = LOOKS[status];
  return h(
    "li",
    { key: name, class: error ? "ill" : tone },
    h("i", { "aria-hidden": "true" }, mark),
    h(
      "h3",
      null,
      full(explained(name)),
      badge(t(`step.${status}`), tone),
      callback && h("small", { class: "name" }, callback.url),
    ),
    attempts.length >= KEPT && h("small", null, t("latest-attempts", { n: KEPT })),
    attempts.length > 0 &&
      h(
        "ol",
        { class: "attempts" },
        attempts.map((one) => attempt(name, one, read)),
      ),
    callback?.active && h("p", null, retries(callback, read, "calling")),
    failure && h("p", null, retries(failure, read, "attempt-due")),
    end && h("p", null, h("small", null, end)),
    "result" in part && h("p", null, h("small", null, t("result")), " ", json(part.result)),
    part.result_dropped && h("p", null, h("small", null, t("result-dropped"))),
  );
}

function attempt(name, { decision, ago: seconds, failed, ongoing, status, text }, read) {
  const kind = hookOf(name) ? "hook" : (decision ?? "vote");
  const outcome = failed ? "attempt-failed" : ongoing ? "attempt-ongoing" : "attempt-done";
  return h(
    "li",
    null,
    h("small", null, ago(seconds, read)),
    h(
      "span",
      { class: failed ? "refusal" : null },
      t(outcome, { what: t(`attempt.${kind}`) }),
    ),
    h("code", { class: "name" }, [status && `HTTP ${status}`, text].filter(Boolean).join(" · ")),
  );
}

/** Render the retries of a callback or a reported failure. `due`: the text after the backoff. */
function retries({ attempts: n, error, next_in }, read, due) {
  const wait = left(next_in, read);
  return [
    error && n > 0 && h("span", { class: "refusal name" }, t("callback-failed", { n, error }), " "),
    h("small", null, wait < 1 ? t(due) : t("next-attempt", { time: duration(wait) })),
  ];
}
