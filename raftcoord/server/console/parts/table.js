// Tables, described by their columns.
//
// A column is {name, cell, kind, sortBy}:
// - `name` is the key of its heading's text, and identifies it in the URL.
// - `cell(entry, read)` renders it; `read` is the time at which the entry was read.
// - `kind` has its CSS classes. The columns "main" and "text" share the free width, and "number"
//   and "acts" are aligned right. A table with one line per row shows "tablet" columns from the
//   width of a tablet on, and "desktop" columns from that of a desktop. On a phone, the one "text"
//   column that is left becomes a second line.
// - `sortBy(entry)` returns a number or undefined, if a list can be sorted by the column.

import { h } from "../dom.js";
import { redraw } from "../state.js";
import { t } from "../texts.js";

/** The tables whose rows are all shown despite `most`, by URL and label. */
const expanded = new Set();

/**
 * Render a table. ARIA roles keep its semantics where a phone shows its rows as cards.
 * @param options.id returns what identifies an entry, so that its row keeps the focus when it moves
 * @param options.read time at which the entries were read, by performance.now()
 * @param options.lines whether each row is one line. Otherwise text wraps.
 * @param options.most number of rows until the user asks for all
 * @param options.heading returns {content, sort} to replace a column's heading, or nothing
 */
export function table(label, columns, entries, { id, read, lines, most = Infinity, heading }) {
  const identity = `${location.hash} ${label}`;
  const shown = expanded.has(identity) ? entries : entries.slice(0, most);
  const expand = () => {
    expanded.add(identity);
    redraw();
  };
  const head = (column) => {
    const { name, kind = "" } = column;
    const text = kind.includes("acts") ? h("span", { class: "unseen" }, t(name)) : t(name);
    const { content = text, sort } = heading?.(column) ?? {};
    return h("th", { role: "columnheader", scope: "col", class: kind, "aria-sort": sort }, content);
  };
  const cell = ({ name, kind = "", cell: render }, entry) => {
    const content = render(entry, read) || null;
    const props = { role: "cell", class: content ? kind : `${kind} none`, "data-label": t(name) };
    return h("td", props, h("div", null, content));
  };
  const row = (entry) =>
    h(
      "tr",
      { key: id(entry), role: "row" },
      columns.map((column) => cell(column, entry)),
    );
  const flexible = columns.filter(({ kind = "" }) => /main|text/.test(kind)).length;
  const style = { "--flexible": flexible };
  return h(
    "div",
    { key: "table", class: lines ? "lines" : "cards" },
    h(
      "table",
      { role: "table", "aria-label": label, style },
      h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, columns.map(head))),
      h("tbody", { role: "rowgroup" }, shown.map(row)),
    ),
    shown.length < entries.length &&
      h("button", { type: "button", onclick: expand }, t("show-all", { n: entries.length })),
  );
}
