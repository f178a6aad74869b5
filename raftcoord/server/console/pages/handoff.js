// Pending handoffs of a ring: the members that owe one, and what has no owner meanwhile.

import { h } from "../dom.js";
import { age, full, quiet, sessionLink, short } from "../parts/cells.js";
import { section } from "../parts/detail.js";
import { table } from "../parts/table.js";
import { percent, t } from "../texts.js";

const RANGES = 5;
const PARTITIONS = 10;
/** Leading digits of a position that tell the ranges of a ring apart; it has up to 32. */
const DIGITS = 8;

const OWED_COLUMNS = [
  { name: "owed-by", kind: "main", cell: ({ member }) => full(member) },
  { name: "session", kind: "number", cell: ({ session }) => sessionLink(session) },
  { name: "share", kind: "number", cell: ({ share }) => percent(share) },
  { name: "to-acknowledge", kind: "number", cell: ({ version }) => String(version) },
  { name: "owed-for", kind: "number time", cell: ({ owed_for }, read) => age(owed_for, read) },
];

const RANGE_COLUMNS = [
  { name: "range", cell: positions },
  { name: "share", kind: "number tablet", cell: ({ share }) => percent(share) },
  { name: "owed-by", kind: "main", cell: ({ from }) => short(from) },
  {
    name: "next-owner",
    kind: "text tablet",
    cell: ({ to }) => (to ? short(to) : quiet(t("nobody"))),
  },
];

const PARTITION_COLUMNS = [
  { name: "partition", kind: "main", cell: ({ id }) => full(String(id)) },
  { name: "owed-by", kind: "text", cell: ({ from }) => full(from) },
  { name: "next-owner", kind: "text", cell: ({ to }) => (to ? full(to) : quiet(t("nobody"))) },
];

function positions({ first, last }) {
  const text = `${first.slice(0, DIGITS)}–${last.slice(0, DIGITS)}`;
  return h("code", { title: `${first}–${last}` }, text);
}

/** Render the field `moving` of a ring's shares. */
export function handoff(moving, read) {
  return moving.partitions ? ofPartitions(moving, read) : ofRanges(moving, read);
}

function owing(columns, owed, read) {
  const id = ({ member, session }) => `${session} ${member}`;
  return table(t("pending-handoffs"), columns, owed, { id, read, most: RANGES });
}

function ofPartitions({ owed, partitions }, read) {
  const columns = OWED_COLUMNS.filter(({ name }) => name !== "share");
  const options = { id: ({ id }) => id, most: PARTITIONS };
  return [
    section(
      "pending-handoffs",
      h("p", { class: "note warn" }, t("moving-text")),
      owing(columns, owed, read),
    ),
    partitions.length > 0 &&
      section(
        "moving-partitions",
        table(t("moving-partitions"), PARTITION_COLUMNS, partitions, options),
      ),
  ];
}

function ofRanges({ share, owed, count, ranges }, read) {
  const options = { id: ({ first }) => first, lines: true, most: RANGES };
  return [
    section(
      "pending-handoffs",
      count > 0 && h("p", { class: "note warn" }, t("handoff-text", { share: percent(share) })),
      owing(OWED_COLUMNS, owed, read),
    ),
    count > 0 &&
      section(
        "unowned-ranges",
        table(t("unowned-ranges"), RANGE_COLUMNS, ranges, options),
        count > ranges.length &&
          h("p", { class: "note" }, t("first-ranges", { n: ranges.length, count })),
      ),
  ];
}
