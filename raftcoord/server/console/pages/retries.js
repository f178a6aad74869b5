// The button that retries all failing transactions of a list, as `raftcoord tx retry --prefix` does.

import { h } from "../dom.js";
import { Refused, ask, path } from "../node.js";
import { announce, confirm, isDialogOpen } from "../parts/dialog.js";
import { MAX_LIMIT } from "../parts/lists.js";
import { may, state } from "../state.js";
import { t } from "../texts.js";
import { fetchTransactions, isUnknownSaga } from "./matches.js";

/** Requests at once. A browser has six connections to a node, and the page needs two of them. */
const CONCURRENT = 4;
/** Retries between two reports of the progress. */
const REPORT_EVERY = 250;

const NEEDED = { verb: "write", kind: "transactions" };

let isCounting = false;

const mayRetry = (key) => may("write", "transactions", key?.replace(/^dtm\//, ""));

/** Render the button for the transactions of a list, and of a saga unless that is null. */
export function retryAll(list, saga) {
  const prefixes = list.prefixes();
  // A rule to write can be narrower than the rule to read.
  const written = (state.access?.rules ?? []).map(({ prefix }) => prefix ?? "").filter(mayRetry);
  const starts = [...prefixes, ...written, ...written.map((prefix) => `dtm/${prefix}`)];
  const isListed = (start) => prefixes.some((prefix) => start.startsWith(prefix));
  const why = starts.filter(isListed).some(mayRetry) ? null : t("no-right", NEEDED);
  const onclick = () => (why ? announce(why) : isCounting || askToRetry(prefixes, saga));
  const props = { type: "button", class: "action", title: why, onclick };
  return h("button", { ...props, "aria-disabled": Boolean(why) && "true" }, t("retry-all"));
}

async function askToRetry(prefixes, saga) {
  const page = location.hash;
  let failing;
  isCounting = true;
  announce(t("retry-all-counting"));
  try {
    failing = await findFailing(prefixes, saga);
    if (!failing.ids.length && saga && (await isUnknownSaga(saga)))
      return announce(t("saga-unknown", { saga }));
  } catch (error) {
    return announce(error instanceof Refused ? error.message : t("retry-all-uncounted"));
  } finally {
    isCounting = false;
  }
  if (page !== location.hash || isDialogOpen()) return; // the user has moved on
  const { ids, keys, forbidden } = failing;
  const others = forbidden > 0 && t("retry-all-forbidden", { n: forbidden });
  if (!ids.length) return announce(others || t("retry-all-none"));
  const used = prefixes.filter((one) => keys.some((key) => key?.startsWith(one)));
  const prefix = used.map((text) => t("quoted", { text })).join(t("or"));
  const scope = [
    prefixes[0] && t("retry-all-prefix", { prefix }),
    saga && t("retry-all-saga", { saga }),
    others,
  ];
  const progress = { waiting: ids, done: 0 };
  announce(t("retry-all-counted", { n: ids.length }));
  confirm({
    title: t("retry-all-title", { n: ids.length }),
    text: [...scope, t("retry-text"), t("retry-all-text")].filter(Boolean).join(" "),
    verb: t("retry"),
    run: (_, isCancelled) => retryEach(progress, isCancelled),
  });
}

/** Return the `ids` and `keys` that the user may retry, and the number of `forbidden` ones. */
async function findFailing(prefixes, saga) {
  const all = [];
  let after = null;
  do {
    const query = { saga, problem: "failing", limit: MAX_LIMIT, after };
    const page = await fetchTransactions(prefixes, query);
    all.push(...page.entries.map(({ id, key }) => ({ id, key })));
    after = page.next;
  } while (after);
  const allowed = all.filter(({ key }) => mayRetry(key));
  return {
    ids: allowed.map(({ id }) => id),
    keys: allowed.map(({ key }) => key),
    forbidden: all.length - allowed.length,
  };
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
