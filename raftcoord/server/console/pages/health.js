// Translates the node's English problem messages into the user's language.

import { h, printable } from "../dom.js";
import { href } from "../router.js";
import { has, say, t } from "../texts.js";

/** Patterns for the messages of `operations/`; the groups become {a}, {b}, and so on. */
const SENTENCES = [
  ["no-member", /^(.+) is not a member of the cluster, as far as it knows$/],
  [
    "hears-no-majority",
    /^(.+) cannot reach a majority of the voters: it commits nothing and cannot tell whether the others have a leader$/,
  ],
  [
    "hears-no-leader",
    /^(.+) knows no leader but reaches a majority: either an election is in progress, or (.+) was removed from the cluster$/,
  ],
  ["not-caught-up", /^(.+) has not caught up with (.+) yet$/],
  ["apart", /^(.+) is not connected to (.+)$/],
  ["silent", /^(.+) is connected to (.+) and does not answer$/],
  ["entries-behind", /^(.+) is (\d+) entries behind$/],
  ["disk-full", /^the disk of (.+) is full: it rejects writes$/],
  [
    "disk-hangs",
    /^the disk of (.+) hangs: the node counts for no majority until its write ends; check the volume$/,
  ],
  [
    "disk-low",
    /^the disk of (.+) is nearly full: the node needs (\d+) of the (\d+) MiB that it can use; enlarge the disk, or delete data$/,
  ],
  ["slow", /^(.+) is behind: it is catching up, or its link or disk is too slow for the writes$/],
  [
    "outrun-memory",
    /^(.+) is behind: the memory of (.+) cannot hold the entries that arrive while .+ catches up; speed up its link, or write less for a while$/,
  ],
  [
    "outrun-disk",
    /^(.+) is behind: the disk of (.+) cannot hold the entries that arrive while .+ catches up; speed up its link, or write less for a while$/,
  ],
  ["level-held", /^the cluster stays at feature level (\d+) until (.+) can support level (\d+) too$/],
  [
    "address-differs",
    /^the configuration of (.+) gives (.+) the (.+) address (.+); the cluster has recorded (.+)$/,
  ],
  ["bug-undone", /^entry (\d+) hit a bug and was rolled back: (.+)$/],
  [
    "no-tolerance",
    /^the cluster tolerates no further failure: of (\d+) voters, only (.+) are available; do not stop any of them$/,
  ],
  ["certificate-expires", /^the certificate of (\S+) expires at (.+): renew it$/],
  ["certificate-expired", /^the certificate of (\S+) expired at (.+): renew it$/],
  [
    "ca-expires",
    /^certificate (\d+) \((.+)\) in (\S+) of (\S+) expires at (.+): replace it, or remove it if it is unused$/,
  ],
  [
    "ca-expired",
    /^certificate (\d+) \((.+)\) in (\S+) of (\S+) expired at (.+): replace it, or remove it if it is unused$/,
  ],
  ["certificate-rejected", /^([^:]+): (.+); the previous certificate stays in use$/],
  [
    "handoff",
    /^member (.+) \(session (.+)\) of ring (.+) has owed a handoff for (.+), and the keys that it lost have no owner: repair or stop its process; end its session only after the process has stopped$/,
  ],
  ["more-handoffs", /^further ring members with an overdue handoff: (\d+)$/],
  [
    "callbacks-fail",
    /^transactions whose callbacks keep failing: (\d+); the oldest is (\d+), at participant (.+?) \((.+)\): repair the participant; `raftcoord tx ls` shows all errors$/,
  ],
  [
    "long-open",
    /^transaction (\d+) has been open for (.+): `(.+)` shows what it and any others wait for$/,
  ],
  [
    "long-committed",
    /^transaction (\d+) has been committed and unacknowledged for (.+): `(.+)` shows what it and any others wait for$/,
  ],
  [
    "long-undoing",
    /^transaction (\d+) has been undoing and unacknowledged for (.+): `(.+)` shows what it and any others wait for$/,
  ],
  [
    "lost",
    /^transactions that a restore interrupted: (\d+); list them with `(.+)`, finish or undo each by hand, then forget it$/,
  ],
  [
    "nearly-full",
    /^transactions use (\d+) % of their size limit, at which new ones are rejected: repair failing participants, or shorten the retention$/,
  ],
  [
    "memory-low",
    /^(.+) use (\d+) % of their space; new ones can be rejected from (\d+) % on: `raftcoord budget` shows the largest owner, and `(.+)` raises the limit$/,
  ],
  [
    "memory-filling",
    /^(.+) use (\d+) % of their space; at the recent growth, the rest lasts for (.+): `raftcoord budget` shows the largest owner, and `(.+)` raises the limit$/,
  ],
  [
    "memory-full",
    /^(.+) use (\d+) % of their space; new ones can be rejected now: `raftcoord budget` shows the largest owner, and `(.+)` raises the limit$/,
  ],
  [
    "no-budget",
    /^the cluster has no memory budget, so its state can outgrow the nodes' memory: set one with `(.+)`$/,
  ],
  [
    "above-default-budget",
    /^the state has outgrown the default memory budget, and the cluster has none: set one with `(.+)`$/,
  ],
  ["log-blocked", /^the log of (\S+) is blocked, so lines can be lost: check its reader or its disk$/],
  ["log-fails", /^the log of (\S+) cannot be written, so lines are lost: (.+)$/],
  [
    "audit-blocked",
    /^the audit log of (\S+) is blocked, so lines can be lost: check its reader or its disk$/,
  ],
  ["audit-fails", /^the audit log of (\S+) cannot be written, so lines are lost: (.+)$/],
  [
    "connections",
    /^(\S+) has reached its limit of (\d+) connections, and rejects new ones: close unused ones, or raise limits\.connections and the open-file limit \(ulimit -n\)$/,
  ],
  [
    "share-large",
    /^identity (.+) holds (\d+) % of the space open to it under the limit `(\w+)`, and can be rejected from (\d+) % on: find out why it needs so much, or raise the limit with `(.+)`$/,
  ],
  [
    "share-held",
    /^identity (.+) holds its whole share of (\S+) on (\S+), and gets no more: find out why it needs so many, or raise that limit$/,
  ],
  [
    "limit-below-budget",
    /^the memory limit of (\S+) is (.+), but the budget of (.+) needs (.+): raise the limit, or lower the budget with `(.+)`$/,
  ],
  [
    "limit-near",
    /^(\S+) can run out of memory: its limit is (.+), and the state has grown to (.+): raise the limit, or lower the budget with `(.+)`$/,
  ],
  [
    "credentials-end",
    /^credentials near the end of their lifetime: (\d+); the first is (\S+) of (.+), which expires in (.+): replace each, then revoke it; `(.+)` shows all$/,
  ],
  ["no-backup", /^no backup is recorded: run `(.+)`, and check its schedule$/],
  ["old-backup", /^no backup has been saved for (.+): run `(.+)`, and check its schedule$/],
];

/** For each message, the groups that name an entry with a page, and its section. */
const LINKS = {
  handoff: { b: "sessions", c: "rings" },
  "callbacks-fail": { b: "transactions" },
  "long-open": { a: "transactions" },
  "long-committed": { a: "transactions" },
  "long-undoing": { a: "transactions" },
};

/** Render a link to an entry. It names the console's path, because /docs shows problems too. */
const link = (section, name) => h("a", { class: "name", href: `/${href(section, name)}` }, name);

/** Render the translated problems. */
export function wrong(problems) {
  return problems.map((problem) => {
    for (const [key, pattern] of SENTENCES) {
      const found = pattern.exec(printable(problem)); // `.` matches no line separator
      if (found && has(`wrong.${key}`)) {
        const [, a, b, c, d, e] = found;
        const subject = key.startsWith("memory-") ? t(`feature.${a.split(" ")[0]}`) : a;
        const values = { a: subject, b, c, d, e };
        for (const [group, section] of Object.entries(LINKS[key] ?? {}))
          values[group] = link(section, values[group]);
        return say(`wrong.${key}`, values);
      }
    }
    return problem;
  });
}

/** Return the problems. Without the permission to read `cluster`, the public status shows some. */
export function problemsOf({ node, leader, ready, full, peers }, cluster) {
  if (cluster) return cluster.problems;
  const apart = Object.keys(peers).filter((name) => !peers[name].connected);
  return [
    ...apart.map((name) => `${name} is not connected to ${node}`),
    leader && !ready && `${node} has not caught up with ${leader} yet`,
    full && `the disk of ${node} is full: it rejects writes`,
  ].filter(Boolean);
}

/** Return whether the node knows of no problem. */
export const healthy = (status, cluster) =>
  Boolean(status.leader && status.ready && !problemsOf(status, cluster).length);
