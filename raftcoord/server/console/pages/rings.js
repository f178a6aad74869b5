// Rings: each member's share or partitions, the effect of the last change, and pending handoffs.

import { h } from "../dom.js";
import { Refused, ask, look, path } from "../node.js";
import { badge, full, json, quiet, sessionLink, shortLink } from "../parts/cells.js";
import { Detail, facts, section } from "../parts/detail.js";
import { action, whyNot } from "../parts/dialog.js";
import { List, emptyState, example, examplePath } from "../parts/lists.js";
import { table } from "../parts/table.js";
import { redraw } from "../state.js";
import { number, percent, say, t } from "../texts.js";
import { circle, hue, movedShare } from "./circle.js";
import { handoff } from "./handoff.js";
import { findKeys, ownerSearch } from "./owners.js";
import { asShares, countOf, listOf, movedCount } from "./partitions.js";
import { brief, poller, totalsOf } from "./pollers.js";

/** Rings per page; each new version costs a request for its shares, and one for its members. */
const SIZE = 20;
const MEMBERS = 12;

/**
 * Return the shares of a ring at its current version; they are expensive for a large ring. Only a
 * new version starts a handoff, so `known` shares without one are still valid.
 */
async function sharesOf({ name, version }, known) {
  const isValid = known?.name === name && known.version === version && !known.moving;
  return isValid ? known : look(path("rings", name, "shares"));
}

/** Return null if a ring or its version is gone. */
function forgotten(error) {
  if (error instanceof Refused) return null;
  throw error;
}

/** Return a ring's row: its shares, and in `totals` the status of its poller, or null. */
async function rowOf(ring, known) {
  const shares = await sharesOf(ring, known);
  if (known?.version === shares.version) return { ...shares, totals: known.totals };
  return { ...shares, totals: totalsOf(await look(path("rings", ring.name))) };
}

const COLUMNS = [
  { name: "ring", kind: "main", cell: ({ name }) => shortLink("rings", name) },
  { name: "unowned", cell: unowned },
  { name: "active-members", kind: "number", cell: ({ members }) => number(members.length) },
  { name: "key-version", kind: "number tablet", cell: ({ version }) => String(version) },
];
const POLLER_COLUMN = { name: "poller", kind: "text", cell: ({ totals }) => brief(totals) };

export const list = new List("rings", {
  named: true,
  size: SIZE,
  id: ({ name }) => name,
  empty() {
    const join = example("PUT", `${examplePath("rings", "cache")}/members/cache-1`, {});
    return emptyState(t("no-rings"), join);
  },
  async extend(rings) {
    const known = new Map(list.loaded?.entries?.map((row) => [row.name, row]));
    const reads = rings.map((ring) => rowOf(ring, known.get(ring.name)).catch(forgotten));
    const rows = (await Promise.all(reads)).filter(Boolean);
    const [name, ...rest] = COLUMNS;
    list.columns = rows.some(({ totals }) => totals) ? [name, POLLER_COLUMN, ...rest] : COLUMNS;
    return rows;
  },
  columns: COLUMNS,
});

function unowned({ members, moving }) {
  if (members.length && moving?.partitions) {
    const n = moving.partitions.length;
    return n ? badge(t("n-partitions", { n }), "warn") : quiet("–");
  }
  const share = members.length ? moving?.share : 1;
  return share ? badge(percent(share), "warn") : quiet("–");
}

/** Colour index by member of the shown ring; stable while its page is open. */
let colours = new Map();
/** The member under the pointer, or null. */
let pointed = null;

export const detail = new Detail("rings", {
  async fetch(name) {
    const found = await fetchRing(name);
    return { ...found, search: await findKeys(found.ring) };
  },
  body: (found, read) => [
    facts({
      "key-version": String(found.ring.version),
      ...placement(found.ring),
      "handoff": t(found.ring.handoff ? "on" : "off"),
    }),
    !found.now.members.length && h("p", { class: "note warn" }, t("no-active-member")),
    found.now.moving && handoff(found.now.moving, read),
    ownerSearch(found.ring, found.now.moving, found.search),
    poller(found.ring),
    section("members", h("div", { class: "ring" }, drawing(found), members(found))),
  ],
});

/** Return the settings that decide the owners of keys. */
function placement(ring) {
  if (ring.partitions) return { partitions: number(countOf(ring)) };
  return {
    "hash": ring.hash,
    "virtual-nodes": number(ring.virtual_nodes),
    "replicas": number(ring.replicas),
  };
}

/** Fetch a ring and its shares as {ring, now}, and its previous version as {past, before}. */
async function fetchRing(name) {
  const known = detail.loaded?.name === name ? detail.loaded.entry : null;
  const ring = await look(path("rings", name));
  const now = await sharesOf(ring, known?.now);
  if (!known) [colours, pointed] = [new Map(), null];
  for (const { id } of ring.members) if (!colours.has(id)) colours.set(id, colours.size);
  if (known?.ring.version === ring.version) return { ...known, ring, now };
  const version = ring.version - 1;
  const [past, before] = await Promise.all(
    [path("rings", name), path("rings", name, "shares")].map((from) =>
      version ? look(from, { version }).catch(forgotten) : null,
    ),
  );
  return { ring, now, past, before };
}

function drawing({ ring, now, past, before }) {
  const drawn = ring.partitions ? asShares(ring, past, now.moving) : { now, before };
  const moved = () =>
    ring.partitions
      ? t("n-partitions", { n: movedCount(ring, past) })
      : t("share-of-keys", { share: percent(movedShare(drawn)) });
  return h(
    "figure",
    { class: "card" },
    circle({ name: ring.name, ...drawn }, colours, pointed),
    h(
      "figcaption",
      { class: "change" },
      before && past ? change(past, ring, moved()) : t("first-version"),
      now.moving && h("p", null, t("gaps-drawn")),
    ),
  );
}

function members({ ring, now }) {
  const shares = new Map(now.members.map(({ id, share }) => [id, share]));
  const amountOf = ({ id, partitions }) => partitions?.length ?? shares.get(id) ?? 0;
  const format = ring.partitions ? number : percent;
  const hasSessions = ring.members.some(({ session }) => session);
  const columns = [
    { name: "member", kind: "main", cell: describe },
    {
      name: ring.partitions ? "partition-count" : "share",
      kind: "number",
      cell: (one) =>
        one.state === "draining" ? badge(t("draining"), "idle") : format(amountOf(one)),
    },
    ring.partitions && { name: "partitions", kind: "text", cell: listOf },
    { name: "weight", kind: "number", cell: ({ weight }) => number(weight, 3) },
    hasSessions && { name: "session", kind: "number", cell: ({ session }) => sessionLink(session) },
    { name: "actions", kind: "acts", cell: (one) => toggleDrain(ring, one) },
  ].filter(Boolean);
  const sorted = [...ring.members].sort((one, other) => amountOf(other) - amountOf(one));
  return table(t("members"), columns, sorted, { id: ({ id }) => id, most: MEMBERS });
}

function describe({ id, address, zone, meta }) {
  const point = (member) => () => {
    pointed = member;
    redraw();
  };
  const place = [address, zone].filter(Boolean).join(" · ");
  return h(
    "div",
    { class: "member", onmouseenter: point(id), onmouseleave: point(null) },
    h("i", { class: "swatch", style: hue(colours.get(id)) }),
    full(id),
    place && h("small", { class: "name" }, place),
    json(meta),
  );
}

/** Render a member's button. Its PUT resets omitted fields, and rejects `id` and `partitions`. */
function toggleDrain(ring, { id, partitions, ...member }) {
  const [what, state] =
    member.state === "draining" ? ["activate", "active"] : ["drain", "draining"];
  return action(t(what), id, whyNot("write", "rings", ring.name), () => ({
    title: t(`${what}-title`, { member: id, ring: ring.name }),
    text: t(`${what}-text`),
    verb: t(what),
    run: async () => {
      // A conditional write, so that a concurrent change by the member is not overwritten.
      const guard = { "If-Match": `"${ring.version}"` };
      await ask("PUT", path("rings", ring.name, "members", id), { ...member, state }, guard);
      return t(`${what}-done`, { member: id });
    },
  }));
}

/** Describe the last change by comparing the member lists. `moved` says how much it moved. */
function change(past, ring, moved) {
  const before = new Map(past.members.map((member) => [member.id, member]));
  const now = new Map(ring.members.map((member) => [member.id, member]));
  const found = [
    [...now.keys()].filter((id) => !before.has(id)).map((id) => ["joined", id]),
    [...before.keys()].filter((id) => !now.has(id)).map((id) => ["left", id]),
    [...now.values()]
      .filter(({ id, state }) => before.has(id) && before.get(id).state !== state)
      .map(({ id, state }) => [state, id]),
    [...now.values()]
      .filter(({ id, weight }) => before.has(id) && before.get(id).weight !== weight)
      .map(({ id }) => ["weighed", id]),
  ].flat();
  const hasSamePartitions = JSON.stringify(past.partitions) === JSON.stringify(ring.partitions);
  const [what, member] = found[0] ?? [hasSamePartitions ? "changed" : "partitions", null];
  return say(`change.${what}`, { member: full(member ?? ""), moved });
}
