// Pending handoffs of a ring: the members that owe one, and the ranges without an owner meanwhile.

import { h } from "../dom.js";
import { age, full, quiet, sessionLink, short } from "../parts/cells.js";
import { section } from "../parts/detail.js";
import { table } from "../parts/table.js";
import { percent, t } from "../texts.js";

const RANGES = 5;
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

function positions({ first, last }) {
  const text = `${first.slice(0, DIGITS)}–${last.slice(0, DIGITS)}`;
  return h("code", { title: `${first}–${last}` }, text);
}

/** Render the field `moving` of a ring's shares. */
export function handoff({ share, owed, count, ranges }, read) {
  const id = ({ member, session }) => `${session} ${member}`;
  const options = { id: ({ first }) => first, lines: true, most: RANGES };
  return [
    section(
      "pending-handoffs",
      count > 0 && h("p", { class: "note warn" }, t("handoff-text", { share: percent(share) })),
      table(t("pending-handoffs"), OWED_COLUMNS, owed, { id, read, most: RANGES }),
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
