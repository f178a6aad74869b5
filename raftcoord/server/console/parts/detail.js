// The page of one lock, election, key, ring, transaction or session, which the URL names.

import { h } from "../dom.js";
import { Refused, look, path } from "../node.js";
import { backTo, route } from "../router.js";
import { t } from "../texts.js";
import { pending } from "./cells.js";

export class Detail {
  /**
   * @param what the section of the entry
   * @param options.fetch takes the name and returns the entry; by default from its API path
   * @param options.exists returns whether an entry exists, if the node also describes absent ones
   * @param options.concerns kinds of events that reload the page; by default `what`
   * @param options.title takes the name and the entry, if loaded, and returns the heading
   * @param options.actions renders the buttons for an entry
   * @param options.body renders an entry; its second argument is the time of the read
   */
  constructor(what, options) {
    const defaults = { concerns: [what], fetch: (name) => look(path(what, name)) };
    Object.assign(this, { what, exists: () => true }, defaults, options);
    /** Last result of `load`: {name, entry, read} or {name, refused}. Neither if it is missing. */
    this.loaded = null;
  }

  async load() {
    const { name } = route;
    const read = performance.now();
    try {
      const entry = await this.fetch(name);
      this.loaded = this.exists(entry) ? { name, entry, read } : { name };
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      this.loaded = [404, 410].includes(error.status) ? { name } : { name, refused: error.message };
    }
  }

  show() {
    const loaded = this.loaded?.name === route.name ? this.loaded : null;
    const { entry, read, refused } = loaded ?? {};
    const message = loaded ? (refused ?? t(`missing.${this.what}`)) : pending();
    return [
      backLink(this.what),
      h(
        "div",
        { class: "head detail" },
        h("h1", { class: "name", tabindex: "-1" }, this.title?.(route.name, entry) ?? route.name),
        entry && h("div", { class: "acts" }, this.actions?.(entry)),
      ),
      entry ? this.body(entry, read) : h("p", { class: "empty card" }, message),
    ];
  }
}

/** Render the link from an entry to the list of its section. */
export function backLink(what) {
  const arrow = h("span", { "aria-hidden": "true" }, "← ");
  return h("a", { class: "back", href: backTo(what) }, arrow, t(what));
}

/** Render an object from the keys of texts to values, except for the empty values. */
export function facts(values) {
  const fact = ([name, value]) =>
    value ? h("div", { key: name }, h("dt", null, t(name)), h("dd", null, value)) : null;
  return h("dl", { key: "facts", class: "summary" }, Object.entries(values).map(fact));
}

/** Render a part of the page under the heading with the text `name`. */
export function section(name, ...content) {
  const props = { key: name, class: "part", "aria-label": t(name) };
  return h("section", props, h("h2", null, t(name)), content);
}
