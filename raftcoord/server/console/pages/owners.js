// The search on a ring's page, which finds the owner of a key or a partition. Its text is in the URL.
//
// A text such as 42 can be both a key and a partition's number, so each reading gets a row.

import { h } from "../dom.js";
import { Refused, look, path } from "../node.js";
import { badge, full, pending, quiet, sessionLink } from "../parts/cells.js";
import { section } from "../parts/detail.js";
import { searchField, spacesNote } from "../parts/search.js";
import { table } from "../parts/table.js";
import { route } from "../router.js";
import { t } from "../texts.js";
import { ownersOf } from "./partitions.js";
import { keyStatus, totalsOf } from "./pollers.js";

/** Rows until the user asks for all. */
const SHOWN = 10;
const UUID = /^\{?([\da-f]{8})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{12})\}?$/i;

const searched = () => route.query.get("find") ?? "";

/** Return the text by which a poller places an integer or a UUID: that of Python's `str`. */
function asPollerKey(text) {
  const uuid = UUID.exec(text);
  if (uuid) return uuid.slice(1).join("-").toLowerCase();
  return /^[+-]?\d+$/.test(text) ? String(BigInt(text)) : text;
}

/** Look the searched text up as a key. Return {text, keys}, or {text, refused}. */
export async function findKeys(ring) {
  const text = searched();
  if (!text) return { text, keys: [] };
  const find = async (key) => {
    const found = await look(path("rings", ring.name, "lookup"), { key, partition: true });
    return { kind: "key", name: key, ...found };
  };
  const spellings = new Set([totalsOf(ring) ? asPollerKey(text) : text, text]);
  try {
    return { text, keys: await Promise.all([...spellings].map(find)) };
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return { text, refused: error.message };
  }
}

/** Return the partition with this number, or those whose names contain the text. */
function findPartitions(ring, moving, text) {
  const matches = (id) => (typeof id === "number" ? String(id) === text : id.includes(text));
  const waiting = new Set(moving?.partitions?.map(({ id }) => id));
  return [...ownersOf(ring)]
    .filter(([id]) => matches(id))
    .map(([id, owner]) => ({
      kind: "partition",
      name: String(id),
      partition: id,
      members: owner === null ? [] : [owner],
      state: waiting.has(id) ? "moving" : null,
    }));
}

function owner({ members: [first, ...replicas], state }) {
  if (first === undefined) return quiet(t("nobody"));
  return [
    full(first),
    state === "moving" && [" ", badge(t("owner-waits"), "warn")],
    replicas.length > 0 && [" ", quiet(t("replicas-on", { members: replicas.join(", ") }))],
  ];
}

function results(ring, moving, { text, keys }) {
  const sessions = new Map(ring.members.map(({ id, session }) => [id, session]));
  const columns = [
    { name: "kind", cell: ({ kind }) => t(kind) },
    { name: "name", kind: "main", cell: ({ name }) => full(name) },
    ring.partitions && { name: "partition", cell: ({ partition }) => full(String(partition ?? "")) },
    { name: "owner", kind: "text", cell: owner },
    totalsOf(ring) && {
      name: "last-round",
      kind: "text",
      cell: ({ kind, name, members }) => kind === "key" && keyStatus(ring, members[0], name),
    },
    ring.members.some(({ session }) => session) && {
      name: "session",
      kind: "number",
      cell: ({ members }) => sessionLink(sessions.get(members[0])),
    },
  ].filter(Boolean);
  const rows = [...keys, ...findPartitions(ring, moving, text)];
  const id = ({ kind, name }) => `${kind} ${name}`;
  return table(t("find-owner"), columns, rows, { id, most: SHOWN });
}

/**
 * Render the search.
 * @param moving the field of that name in the ring's shares, if they have it
 * @param found the result of `findKeys`, which may be that of an earlier text
 */
export function ownerSearch(ring, moving, found) {
  const isCurrent = found.text !== "" && found.text === searched();
  return section(
    "find-owner",
    h("div", { class: "filters" }, searchField(ring.partitions ? "key-or-partition" : "key", "find")),
    spacesNote("find"),
    searched() !== "" && !isCurrent && h("p", { class: "note" }, pending()),
    isCurrent && found.refused && h("p", { class: "note warn" }, found.refused),
    isCurrent && found.keys && results(ring, moving, found),
    isCurrent && totalsOf(ring) && h("p", { class: "note" }, t("any-key-has-owner")),
  );
}
