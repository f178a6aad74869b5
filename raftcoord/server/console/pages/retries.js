// The button that retries all failing transactions of a list, as `raftcoord tx retry --prefix` does.

import { h } from "../dom.js";
import { Refused, ask, look, path } from "../node.js";
import { announce, confirm, isDialogOpen, whyNot } from "../parts/dialog.js";
import { MAX_LIMIT } from "../parts/lists.js";
import { t } from "../texts.js";

/** Requests at once. A browser has six connections to a node, and the page needs two of them. */
const CONCURRENT = 4;
/** Retries between two reports of the progress. */
const REPORT_EVERY = 250;

let isCounting = false;

/** Render the button for the transactions with a prefix, and of a saga unless that is null. */
export function retryAll(prefix, saga) {
  const why = whyNot("write", "transactions", prefix.replace(/^dtm\//, ""));
  const onclick = () => (why ? announce(why) : isCounting || askToRetry(prefix, saga));
  const props = { type: "button", class: "action", title: why, onclick };
  return h("button", { ...props, "aria-disabled": Boolean(why) && "true" }, t("retry-all"));
}

async function askToRetry(prefix, saga) {
  const page = location.hash;
  let ids;
  isCounting = true;
  announce(t("retry-all-counting"));
  try {
    ids = await failingIds(prefix, saga);
  } catch (error) {
    return announce(error instanceof Refused ? error.message : t("retry-all-uncounted"));
  } finally {
    isCounting = false;
  }
  if (page !== location.hash || isDialogOpen()) return; // the user has moved on
  if (!ids.length) return announce(t("retry-all-none"));
  const scope = [prefix && t("retry-all-prefix", { prefix }), saga && t("retry-all-saga", { saga })];
  const progress = { waiting: ids, done: 0 };
  announce(t("retry-all-counted", { n: ids.length }));
  confirm({
    title: t("retry-all-title", { n: ids.length }),
    text: [...scope, t("retry-text"), t("retry-all-text")].filter(Boolean).join(" "),
    verb: t("retry"),
    run: (_, isCancelled) => retryEach(progress, isCancelled),
  });
}

async function failingIds(prefix, saga) {
  const ids = [];
  let after = null;
  do {
    const query = { prefix, saga, problem: "failing", limit: MAX_LIMIT, after };
    const page = await look(path("transactions"), query);
    ids.push(...page.transactions.map(({ id }) => id));
    after = page.next;
  } while (after);
  return ids;
}

/** Retry until all are done, the user cancels, or a request fails. Another call continues. */
async function retryEach(progress, isCancelled) {
  const { waiting } = progress;
  const all = progress.done + waiting.length;
  const report = () => t("retry-all-done", { n: progress.done, all });
  let failure = null;
  const work = async () => {
    while (waiting.length && !failure && !isCancelled()) {
      const id = waiting.shift();
      try {
        await ask("POST", path("transactions", id, "retry"));
      } catch (error) {
        // 410: it has finished since it was listed.
        if (error.status !== 410) {
          waiting.unshift(id);
          failure = error;
          return;
        }
      }
      if (++progress.done % REPORT_EVERY === 0) announce(report());
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT }, work));
  if (!failure) return report();
  announce(report());
  throw failure;
}
