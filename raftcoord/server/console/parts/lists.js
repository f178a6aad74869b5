// The page of a list. Its filters and its order are in the URL.
//
// A node lists entries only by name or id. Unsorted, a list loads one page at a time. To sort, it
// loads the first `SORTED` entries, and says so if there are more.

import { h } from "../dom.js";
import { Refused, curl, path } from "../node.js";
import { route, setQuery, withQuery } from "../router.js";
import { prefixFor, prefixesFor, reload, state } from "../state.js";
import { t } from "../texts.js";
import { pending } from "./cells.js";
import { whyNot } from "./dialog.js";
import { MAX_REQUESTS, fetchPage } from "./prefixes.js";
import { searchField, spacesNote } from "./search.js";
import { table } from "./table.js";

const SIZE = 50;
const SORTED = 2_000;
/** The largest `limit` that a node accepts. */
export const MAX_LIMIT = 1_000;

export class List {
  /**
   * @param what locks, elections, once, keys, rings, sessions, transactions or workers
   * @param options.columns see `table.js`. The first has the name or id that the node orders by.
   * @param options.id returns that name or id of an entry
   * @param options.empty renders the page if there is no entry
   * @param options.named whether the node can filter by prefix
   * @param options.size entries per page
   * @param options.query returns further query parameters for the node
   * @param options.isSparse returns whether those select so few entries that a page should be
   *   filled from several responses
   * @param options.lines whether each row is one line; true by default
   * @param options.concerns kinds of events that reload the list; by default `what`
   * @param options.source returns the API path; by default that of `what`
   * @param options.entries returns the entries of a response; by default its field `what`
   * @param options.extend takes the entries from the node and returns them with more data
   * @param options.summarize takes a load's result and returns more fields for it
   * @param options.controls renders further controls beside the heading
   * @param options.note renders a text above the entries
   */
  constructor(what, { concerns = [what], ...options }) {
    const defaults = { size: SIZE, source: () => path(what), entries: (page) => page[what] };
    Object.assign(this, { what, events: concerns, lines: true }, defaults, options);
    /** Last result of `load`: {filters, page, entries, next, read, incomplete} or `refused`. */
    this.loaded = null;
    /** The URL's query at the last load. */
    this.filters = null;
    /** For each page up to the current one, the name or id after which it starts. */
    this.afters = [null];
  }

  /** Kinds of events that reload the list. A sorted one costs the node more, so it only polls. */
  get concerns() {
    return this.order() ? [] : this.events;
  }

  /** Return the order in the URL as {column, descending}, or null for the node's order. */
  order() {
    const wanted = route.query.get("sort") ?? "";
    const column = this.columns.find(({ name, sortBy }) => sortBy && name === wanted);
    return column ? { column, descending: route.query.get("order") !== "ascending" } : null;
  }

  /** Return the prefix that the user typed. */
  prefix() {
    return route.query.get("prefix") ?? "";
  }

  /** Return the prefixes to request: the typed one, or its parts that the user may list. */
  prefixes() {
    return this.named ? prefixesFor(this.what, this.prefix()) : [""];
  }

  /** The last result if it belongs to the filters in the URL, or else null. */
  get current() {
    return this.loaded?.filters === String(route.query) ? this.loaded : null;
  }

  async load() {
    const filters = String(route.query);
    if (this.filters !== filters) this.afters = [null];
    this.filters = filters;
    if (!this.prefixes().length) return; // see `body`
    const order = this.order();
    const page = this.afters.length;
    try {
      const found = await (order ? this.loadSorted(order) : this.loadPage());
      if (filters !== String(route.query)) return; // the change has requested another load
      this.loaded = { filters, page, ...found, ...(await this.summarize?.(found)) };
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      this.loaded = { filters, refused: error.message };
      return;
    }
    // The entries of a later page may be gone by now.
    const { entries, next } = this.loaded;
    if (!entries.length && !next && this.afters.length > 1) this.turn(-1);
  }

  async loadPage() {
    const found = await this.fetch(this.afters.at(-1), this.size, this.isSparse?.() ? this.size : 1);
    return this.extend ? { ...found, entries: await this.extend(found.entries) } : found;
  }

  /** Load the current page of the sorted list. `among` is set if the node has more entries. */
  async loadSorted({ column, descending }) {
    const start = (this.afters.length - 1) * this.size;
    const { entries, next, read, incomplete } = await this.fetch(null, MAX_LIMIT, SORTED);
    const compare = (one, other) => {
      const [a, b] = [one, other].map(column.sortBy);
      if (a === undefined || b === undefined) return (a === undefined) - (b === undefined);
      return descending ? b - a : a - b;
    };
    return {
      entries: entries.sort(compare).slice(start, start + this.size),
      next: entries.length > start + this.size,
      among: next ? entries.length : null,
      read,
      incomplete,
    };
  }

  /** Fetch pages of `limit` entries from `after` on, until they have `wanted` entries. */
  async fetch(after, limit, wanted) {
    const query = { limit, ...this.query?.() };
    const prefixes = this.prefixes();
    const found = { entries: [], next: after, read: performance.now() };
    for (let n = 0; n < MAX_REQUESTS && found.entries.length < wanted; n++) {
      const page = await fetchPage(this, prefixes, { ...query, after: found.next });
      found.entries.push(...page.entries);
      found.next = page.next;
      if (page.incomplete) found.incomplete = true;
      if (!page.next) break;
    }
    return found;
  }

  turn(direction) {
    if (direction < 0) this.afters.pop();
    else this.afters.push(this.loaded.next);
    reload();
  }

  show() {
    const filter = this.named && searchField("begins-with", "prefix");
    return [
      h(
        "div",
        { class: "head" },
        h("h1", { tabindex: "-1" }, t(this.what)),
        h("div", { class: "acts" }, this.controls?.(), filter),
      ),
      this.named && [spacesNote("prefix"), this.scope()],
      this.note?.(),
      this.body(),
    ];
  }

  /** Render links to the prefixes that the user may list, unless they cover everything. */
  scope() {
    const prefixes = prefixesFor(this.what);
    if (!prefixes[0]) return null;
    const listed = this.prefixes();
    const choice = (prefix) => {
      const isCurrent = listed.some((one) => one.startsWith(prefix));
      return h("a", { href: withQuery({ prefix }), "aria-current": isCurrent && "true" }, prefix);
    };
    const all = this.prefix() && h("a", { href: withQuery({ prefix: null }) }, t("all-prefixes"));
    const props = { key: "scope", class: "choice note", "aria-label": t("your-prefixes") };
    return h("nav", props, h("span", null, t("your-prefixes")), prefixes.map(choice), all || null);
  }

  body() {
    const message = (text) => h("p", { class: "empty card" }, text);
    // The node would reject each poll, and write it to its audit log.
    if (state.access && !this.prefixes().length)
      return message(prefixesFor(this.what).length ? t("other-prefix") : whyNot("read", this.what));
    const options = { id: this.id, lines: this.lines, heading: (column) => this.heading(column) };
    if (!this.current) {
      // The headings stay, because one of them has the focus after it has changed the order.
      const hadRows = this.loaded?.entries?.length > 0;
      const headings = hadRows && table(t(this.what), this.columns, [], options);
      return [headings, h("p", { class: "empty" }, pending())];
    }
    const { entries, next, among, read, refused } = this.current;
    if (refused) return message(refused);
    if (!entries.length && (next || among === 0)) return [message(t("none-so-far")), this.pager()];
    if (!entries.length) {
      const isOnlyPrefix = this.prefix() && !this.isSparse?.();
      return isOnlyPrefix ? message(t("none-begins-so")) : this.empty();
    }
    const partly = this.named ? "sorted-partly-named" : "sorted-partly";
    return [
      among > 0 && h("p", { key: "partly", class: "note warn" }, t(partly, { n: among })),
      table(t(this.what), this.columns, entries, { ...options, read }),
      this.pager(),
    ];
  }

  /** Render a heading that sorts: first descending, then ascending. The first column resets. */
  heading(column) {
    const order = this.order();
    const isFirst = column === this.columns[0];
    if (!column.sortBy && !(isFirst && this.columns.some(({ sortBy }) => sortBy))) return null;
    const isCurrent = order ? order.column === column : isFirst;
    const descending = isCurrent && Boolean(order?.descending);
    const onclick = () => {
      setQuery({ sort: isFirst ? null : column.name, order: descending ? "ascending" : null });
      reload();
    };
    return {
      content: h("button", { type: "button", onclick }, t(column.name), h("i")),
      sort: isCurrent && (descending ? "descending" : "ascending"),
    };
  }

  /** Render the page buttons if there are several pages. A `disabled` one would lose the focus. */
  pager() {
    const { page, next } = this.loaded;
    if (!next && page === 1) return null;
    const button = (text, direction, possible) => {
      // A second click has to wait for the new page, which says where the next one starts.
      const onclick = () => possible && page === this.afters.length && this.turn(direction);
      return h("button", { type: "button", "aria-disabled": !possible && "true", onclick }, text);
    };
    return h(
      "nav",
      { key: "pager", class: "pager", "aria-label": t("pages") },
      button(t("previous"), -1, page > 1),
      h("span", null, t("page", { n: page })),
      button(t("next"), 1, next),
    );
  }
}

/** Render an empty state with a command that creates the first entry. */
export function emptyState(text, command) {
  return h(
    "div",
    { class: "empty card" },
    h("p", null, text),
    h("pre", { tabindex: "0" }, command),
  );
}

/** Return an example command that acquires a lock. */
export const takeLock = () =>
  example("POST", `${examplePath("locks", "orders")}/acquire`, { owner: "me", ttl: 60 });

/** Return the API path of an example, under a prefix that the user has a rule for. */
export const examplePath = (kind, name) => path(kind, prefixFor(kind) + name);

/** Return an example request as a curl command. */
export const example = (method, path, body) => curl(method, path, { body: JSON.stringify(body) });
