// What the filters of the list of transactions match beyond its current page.

import { path } from "../node.js";
import { MAX_REQUESTS, fetchPage } from "../parts/prefixes.js";
import { prefixesFor } from "../state.js";

/** The states that have a count. Nodes index them, so counting scans no finished transaction. */
const COUNTED = ["open", "committed", "undoing", "lost"];
/** Transactions per state that are counted at most. */
const MAX_COUNT = 100;

const TRANSACTIONS = {
  source: () => path("transactions"),
  entries: (page) => page.transactions,
  id: ({ id }) => id,
};

/** Fetch one page of the transactions under several prefixes; see `fetchPage`. */
export const fetchTransactions = (prefixes, query) => fetchPage(TRANSACTIONS, prefixes, query);

/** Count the matches in one page of each state. Return {n, hasMore} by state. */
export async function countStates(prefixes, filters) {
  const count = async (state) => {
    const page = await fetchTransactions(prefixes, { ...filters, state, limit: MAX_COUNT });
    return [state, { n: page.entries.length, hasMore: Boolean(page.next) }];
  };
  return Object.fromEntries(await Promise.all(COUNTED.map(count)));
}

/** Return whether the user may read no run of a saga; false if the search does not end soon. */
export async function isUnknownSaga(saga) {
  const prefixes = prefixesFor("transactions");
  for (const state of [null, "lost"]) {
    let after = null;
    let requests = 0;
    do {
      const { entries, next } = await fetchTransactions(prefixes, { saga, state, after, limit: 1 });
      if (entries.length || ++requests > MAX_REQUESTS) return false;
      after = next;
    } while (after);
  }
  return true;
}
