// Rings with partitions. Their pages count partitions, because the share of keys that a named
// partition happens to cover says nothing about its work.

import { h } from "../dom.js";
import { full } from "../parts/cells.js";
import { redraw } from "../state.js";
import { t } from "../texts.js";

/** Partitions that a member's row lists until the user asks for all. */
const LISTED = 8;
/** Slices of the drawn band, at most. A ring with handoff has no more partitions. */
const SLICES = 1024;

/** The members whose partitions are all listed, by URL and id. */
const expanded = new Set();

/** Return the numbers or names of a ring's partitions. */
const idsOf = ({ partitions = [] }) =>
  Array.isArray(partitions) ? partitions : [...Array(partitions).keys()];

/** Return the number of a ring's partitions. */
export const countOf = ({ partitions }) => partitions.length ?? partitions;

/** Return a map from each partition of a ring to its owner's id, or null. */
export function ownersOf(ring) {
  const owners = new Map(idsOf(ring).map((partition) => [partition, null]));
  for (const { id, partitions = [] } of ring.members)
    for (const partition of partitions) owners.set(partition, id);
  return owners;
}

/** Return how many partitions are in both versions of a ring, with different owners. */
export function movedCount(ring, past) {
  const before = ownersOf(past);
  const hasMoved = ([id, owner]) => before.has(id) && before.get(id) !== owner;
  return [...ownersOf(ring)].filter(hasMoved).length;
}

/**
 * Return {now, before} for `circle`, with slices of equal size for the partitions.
 * @param past the ring's previous version, or null
 * @param moving the field of that name in the ring's shares, if they have it
 */
export function asShares(ring, past, moving) {
  const ids = idsOf(ring);
  const length = Math.min(ids.length, SLICES);
  const slices = Array.from({ length }, (_, at) => ids[Math.floor((at * ids.length) / length)]);
  const owners = ownersOf(ring);
  const shares = (version) => {
    const members = version.members
      .filter(({ state }) => state === "active")
      .map(({ id, partitions = [] }) => ({ id, share: partitions.length / (ids.length || 1) }));
    const places = new Map(members.map(({ id }, place) => [id, place]));
    const known = new Map([...owners, ...ownersOf(version)]); // a new partition has not moved
    return { members, around: slices.map((partition) => places.get(known.get(partition))) };
  };
  const waiting = new Set(moving?.partitions?.map(({ id }) => id));
  const gaps = [...slices.keys()].filter((place) => waiting.has(slices[place]));
  return { now: { ...shares(ring), moving: { around: gaps } }, before: past && shares(past) };
}

/** Render a member's partitions. */
export function listOf({ id, partitions }) {
  const identity = `${location.hash} ${id}`;
  const shown = expanded.has(identity) ? partitions : partitions.slice(0, LISTED);
  const expand = () => {
    expanded.add(identity);
    redraw();
  };
  const all = t("show-all", { n: partitions.length });
  return (
    shown.length > 0 && [
      shown.map((partition, place) => [place > 0 && ", ", full(String(partition))]),
      shown.length < partitions.length && [
        " ",
        h("button", { type: "button", onclick: expand, "aria-label": `${all}: ${id}` }, all),
      ],
    ]
  );
}
