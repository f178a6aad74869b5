// Reads of a list under several prefixes.
//
// A node rejects a list that covers more than the user may read. The console therefore requests
// each prefix of the user's rules from the same cursor, and merges the responses.

import { look } from "../node.js";

/** Requests per prefix and load. A node's page can be short or empty: it limits its work. */
export const MAX_REQUESTS = 26;

/**
 * Fetch one page as {entries, next, incomplete}, as if a node had listed all the prefixes.
 * @param list.source returns the API path
 * @param list.entries returns the entries of a response
 * @param list.id returns the name or id by which the node orders an entry
 * @param prefixes at least one; none of them starts with another
 * @param query further parameters for the node, with `limit` and `after`
 */
export async function fetchPage(list, prefixes, query) {
  const source = list.source();
  const pages = await Promise.all(prefixes.map((prefix) => look(source, { ...query, prefix })));
  const incomplete = pages.some((page) => page.incomplete);
  const all = pages.flatMap((page) => list.entries(page));
  if (pages.length === 1) return { entries: all, next: pages[0].next, incomplete };
  // Beyond the earliest cursor, the entries of that prefix are still missing.
  const cursors = pages.map(({ next }) => next).filter(Boolean);
  const [end = null] = cursors.sort(compare);
  const known = all.filter((entry) => end === null || compare(list.id(entry), end) <= 0);
  known.sort((one, other) => compare(list.id(one), list.id(other)));
  const entries = known.slice(0, query.limit);
  const next = known.length > entries.length ? list.id(entries.at(-1)) : end;
  return { entries, next, incomplete };
}

/** Compare ids, or names by code points as a node does. `<` would compare UTF-16 units. */
function compare(one, other) {
  if (typeof one === "number") return one - other;
  for (let at = 0; at < Math.min(one.length, other.length); at++) {
    if (one[at] !== other[at]) return one.codePointAt(at) - other.codePointAt(at);
  }
  return one.length - other.length;
}
