// A `Saga`'s run: its hooks, pauses and row, and the lock that tells whether a process executes it.

import { h } from "../dom.js";
import { Refused, ask, look, path } from "../node.js";
import { full, link, quiet } from "../parts/cells.js";
import { left, may, passed } from "../state.js";
import { duration, say, t } from "../texts.js";

/** Seconds that forgetting waits for the lock; below the timeout of a request. */
const WAIT = 4;
const TTL = 15;
const POLL_MS = 200;

export const isUnfinished = (one) => one.undoing || ["open", "committed"].includes(one.state);

/** Return the decision that a participant follows if it is a hook, as in `saga_hooks.py`. */
export const hookOf = (name) => /^\(on_(commit|abort)\) /.exec(name)?.[1];

/** The last step of a run that has a row in the application's database; as in `saga_hooks.py`. */
const GATE = "(commit)";
/** The participants that only update that row, with the keys of their explanations. */
const BUILT_IN = new Map([
  [GATE, "built-in-gate"],
  ["(on_commit) (record)", "built-in-record"],
]);

export const hasRow = (one) => GATE in one.participants;
export const isBuiltIn = (name) => BUILT_IN.has(name);

/** Return a participant's name, with its explanation if it is built in. */
export const explained = (name) => (isBuiltIn(name) ? t(BUILT_IN.get(name), { name }) : name);

/** Return the name of the step, undo or hook that a participant's turn calls. */
export const functionOf = (name, isUndoing) =>
  isUndoing && !hookOf(name) && !isBuiltIn(name) ? t("undo-of", { name }) : explained(name);

/** Return the participants that have not acknowledged the decision. */
export const pendingOf = ({ participants }) =>
  Object.keys(participants).filter((name) => !participants[name].acked);

/** Return the wait whose signal an open run is waiting for. After its pause, it needs a worker. */
export const currentWait = ({ state, participants }) =>
  state === "open" ? Object.keys(participants).find((name) => participants[name].pause) : undefined;

/** Return the steps that await their second undo, due or not. */
export const undoneOnce = (one) =>
  one.undoing ? pendingOf(one).filter((name) => "pause" in one.participants[name]) : [];

/** Return whether only second undos are left of a run, and none of them is due. */
export const isSettling = (one) =>
  undoneOnce(one).length > 0 && pendingOf(one).every((name) => one.participants[name].pause);

/** Return the seconds that are left of a pause. The run's own timeout also ends a wait. */
export const pauseLeft = (one, name, read) =>
  left(Math.min(one.participants[name].pause, one.expires_in ?? Infinity), read);

/** Say what a paused run waits for, and for how long. Return null for any other. */
export function describePause(one, read) {
  const name = currentWait(one);
  if (name !== undefined)
    return t("waiting-text", { name, time: duration(pauseLeft(one, name, read)) });
  if (!isSettling(one)) return null;
  const seconds = Math.min(...undoneOnce(one).map((step) => pauseLeft(one, step, read)));
  return t("settling-text", { time: duration(seconds) });
}

/** Return the hooks that follow a run's decision, and have not ended. */
export const unfinishedHooks = ({ decision, participants }) =>
  Object.keys(participants).filter((name) => hookOf(name) === decision && !participants[name].acked);

/**
 * Return the step or hook that a run waits for. A hook's vote means nothing, a second undo delays
 * no other function, and `GATE` has no undo, so they are skipped.
 */
export function currentStep(one) {
  const parts = Object.entries(one.participants).filter(([name]) => !hookOf(name));
  if (one.decision) {
    const idle = [GATE, ...undoneOnce(one)];
    const steps = pendingOf(one).filter((name) => !hookOf(name) && !idle.includes(name));
    if (!steps.length) return unfinishedHooks(one)[0] ?? one.step;
    return idle.includes(one.step) ? steps.at(-1) : one.step;
  }
  return one.step && hookOf(one.step) ? parts.find(([, part]) => !part.vote)?.[0] : one.step;
}

/** Return the names that a run's lock can have; none for any other transaction. */
export const lockNames = (one) => one.locks ?? [];

/** Return whether a transaction is the run of a `Saga`. */
export const isRun = (one) => lockNames(one).length > 0;

/** Return the step whose refusal has aborted a run, or undefined. */
export const refusedStep = (one) =>
  one.reason === "vote" && (isRun(one) || one.shrunk)
    ? Object.keys(one.participants).find((name) => one.participants[name].vote === "abort")
    : undefined;

const readable = (one) => lockNames(one).filter((name) => may("read", "locks", name));

/** Return whether a transaction is a run whose lock the user may not read. */
export const isHidden = (one) => isRun(one) && readable(one).length === 0;

/** Return the holder of a run's lock, or null. */
export const holderOf = (one) => firstHolder(readable(one), look);

/** Return a holder of any of these locks, or null. `read` takes a path and returns its body. */
async function firstHolder(names, read) {
  for (const name of names) {
    try {
      const [holder] = (await read(path("locks", name))).holders;
      if (holder) return holder;
    } catch (error) {
      if (error.status !== 400) throw error; // 400: the name is too long for a lock
    }
  }
  return null;
}

/** Say which process has a run. A finished one can have a process after a forced forget. */
export function worker(one, read) {
  if (one.holder) {
    const { owner, session, held_for } = one.holder;
    const process = session ? link("sessions", session, owner) : full(owner);
    return say("run-held", { process, time: duration(held_for + passed(read)) });
  }
  if (!isUnfinished(one) || !isRun(one)) return null;
  if (isHidden(one)) return quiet(t("run-hidden", { lock: lockNames(one)[0] }));
  return quiet(describePause(one, read) ? t("run-paused") : t("run-free"));
}

/** Return the `form` and the `run` of a dialog that calls `forget` once no process has the run. */
export function guarded(one, forget) {
  let isForced = false;
  const onchange = (event) => (isForced = event.target.checked);
  const box = h("input", { type: "checkbox", onchange });
  return {
    form: isHidden(one)
      ? h("p", { class: "note warn" }, t("forget-unchecked", { lock: lockNames(one)[0] }))
      : h("label", { class: "check" }, box, " ", t("forget-force")),
    run: () => (isForced || isHidden(one) ? forget() : withoutWorker(one, forget)),
  };
}

const current = (target) => ask("GET", target);
const refusal = (detail) => new Refused(409, { detail });
const acks = (one) => Object.values(one.participants).filter((part) => part.acked).length;

/** Call `forget` with the run's lock held, or else after seeing it free. Throws Refused. */
async function withoutWorker(one, forget) {
  const owner = `console/${Math.random().toString(16).slice(2)}`;
  const deadline = performance.now() + WAIT * 1000;
  const grants = [];
  try {
    for (const name of readable(one)) {
      const grant = await acquire(name, owner);
      if (grant) grants.push(grant);
      else await awaitRelease(name, deadline);
    }
    if (acks(await current(path("transactions", one.id))) !== acks(one))
      throw refusal(t("forget-advanced"));
    return await forget();
  } finally {
    // After a failed release, the lock expires.
    for (const { name, token } of grants)
      await ask("POST", path("locks", name, "release"), { owner, token }).catch(() => {});
  }
}

async function awaitRelease(name, deadline) {
  for (let holder; (holder = await firstHolder([name], current)); ) {
    if (performance.now() >= deadline) {
      const values = { process: holder.owner, time: duration(holder.held_for) };
      throw refusal(t("forget-refused", values));
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/** Return a grant, or null if the lock stays held, the user may not take it, or space is short. */
async function acquire(name, owner) {
  if (!may("write", "locks", name)) return null;
  const body = { owner, ttl: TTL, wait: WAIT, meta: { purpose: "forget" } };
  try {
    return await ask("POST", path("locks", name, "acquire"), body);
  } catch (error) {
    if (error instanceof Refused) return null;
    throw error;
  }
}
