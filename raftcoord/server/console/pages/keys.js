// Keys: a list by folder or prefix, and one key with its value.
//
// The pages poll. A watch of keys would hold another of the browser's six connections to the node.

import { h } from "../dom.js";
import { lookText, path } from "../node.js";
import { link, quiet, rest, short, shortLink } from "../parts/cells.js";
import { Detail, facts } from "../parts/detail.js";
import { action, whyNot } from "../parts/dialog.js";
import { List, emptyState, example } from "../parts/lists.js";
import { backTo, href, route, withQuery } from "../router.js";
import { may, prefixFor, prefixesFor, state } from "../state.js";
import { say, size, t } from "../texts.js";
import { creation, deletion, editing } from "./editor.js";
import { parseEntry } from "./values.js";

/** Bytes of each value that the list loads. */
const PREVIEW = 120;

const isFlat = () => route.query.get("view") === "flat";

/** Split a key or prefix after each slash. */
const segments = (name) => name.match(/[^/]*\/|[^/]+/g) ?? [];

/** Return the folders that lead to the prefix. */
const folders = () => segments(list.prefix()).filter((one) => one.endsWith("/"));

const newPrefix = () => list.prefix() || prefixFor("keys");

export const list = new List("keys", {
  named: true,
  id: ({ key }) => key,
  query: () => ({ preview: PREVIEW, delimiter: isFlat() ? null : "/" }),
  entries: ({ folders = [], keys }) => [...folders.map((key) => ({ key, isFolder: true })), ...keys],
  controls: () => [views(), create()],
  note: breadcrumbs,
  empty() {
    const first = example("PUT", path("keys", `${newPrefix()}greeting`), { value: "hi" });
    return emptyState(t("no-keys"), first);
  },
  columns: [
    { name: "key", kind: "main", cell: nameOf },
    { name: "value", kind: "text", cell: ofKey(preview) },
    { name: "size", kind: "number", cell: ofKey((one) => size(one.size)), sortBy: (one) => one.size },
    {
      name: "key-version",
      kind: "number tablet",
      cell: ofKey(({ version }) => String(version)),
      sortBy: ({ version }) => version,
    },
    { name: "ends", kind: "tablet", cell: ofKey(lifetime) },
  ],
});

/** Return a cell that is empty for a folder. */
function ofKey(cell) {
  return (entry, read) => !entry.isFolder && cell(entry, read);
}

function nameOf({ key, isFolder }) {
  if (!isFolder && isFlat()) return shortLink("keys", key);
  const to = isFolder ? withQuery({ prefix: key }) : href("keys", key);
  // Rules with longer prefixes than the typed one list keys from several folders together.
  const name = key.slice(folders().join("").length) || segments(key).at(-1);
  return [isFolder && h("i", { class: "folder" }), short(name, to, key)];
}

function preview(entry) {
  if (entry.preview === undefined) return quiet(t("binary"));
  const text = entry.size > PREVIEW ? `${entry.preview}…` : entry.preview;
  return h("code", { title: text }, text);
}

function views() {
  const choice = (text, view, isCurrent) =>
    h("a", { href: withQuery({ view }), "aria-current": isCurrent && "true" }, text);
  return h(
    "nav",
    { class: "choice", "aria-label": t("key-view") },
    choice(t("by-folder"), null, !isFlat()),
    choice(t("flat"), "flat", isFlat()),
  );
}

/** Render the folders that lead to the prefix, as links if the user may list them. */
function breadcrumbs() {
  if (!folders().length) return null;
  const crumb = (text, depth) => {
    const prefix = folders().slice(0, depth).join("");
    const isLink = prefix !== list.prefix() && prefixesFor("keys", prefix).length > 0;
    return h(isLink ? "a" : "span", { class: "name", href: isLink && withQuery({ prefix }) }, text);
  };
  const props = { key: "path", class: "note path", "aria-label": t("folder-path") };
  return h("nav", props, [t("top-folder"), ...folders()].map(crumb));
}

export const detail = new Detail("keys", {
  fetch: async (name) => parseEntry(await lookText(path("keys", name))),
  actions(entry) {
    const why = whyNot("write", "keys", entry.key);
    const leave = () => (location.hash = backTo("keys"));
    return [
      action(t("edit"), entry.key, why, () => editing(entry)),
      action(t("delete"), entry.key, why, () => deletion(entry, leave)),
    ];
  },
  body: (entry, read) => [
    facts({
      "format": t(`format.${entry.format}`),
      "key-version": String(entry.version),
      "key-created": String(entry.created),
      "ends": lifetime(entry, read),
    }),
    h("pre", { class: "card value", role: "region", "aria-label": t("value") }, entry.text),
  ],
});

function create() {
  const mayWriteSome = state.access?.rules.some(({ prefix }) => may("write", "keys", prefix));
  const why = mayWriteSome ? null : whyNot("write", "keys");
  const open = (name) => (location.hash = href("keys", name));
  return action(t("new-key"), t("keys"), why, () => creation(newPrefix(), open));
}

function lifetime({ session, expires_in }, read) {
  const timed = expires_in !== undefined && t("ends-in", { time: rest(expires_in, read) });
  const bound = session !== undefined && say("ends-with", { id: link("sessions", session) });
  if (!timed && !bound) return quiet(t("ends-never"));
  return h("span", null, timed, timed && bound && " · ", bound);
}
