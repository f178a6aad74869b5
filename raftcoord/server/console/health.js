// What is wrong, in the reader's language: the node says it in English.

import { has, t } from "./texts.js";

/** Sentences of the node, as `raftcoord/server/operations/health.py` makes them; the names in their order. */
const SENTENCES = [
  ["no-member", /^(.+) is no member of the cluster, as far as it knows$/],
  [
    "hears-no-majority",
    /^(.+) hears no majority of the voters: it decides nothing, and cannot tell whether the others have a leader$/,
  ],
  [
    "hears-no-leader",
    /^(.+) knows no leader, and hears a majority: either one is being elected, or (.+) was taken out of the cluster$/,
  ],
  ["not-caught-up", /^(.+) has not caught up with (.+) yet$/],
  ["apart", /^(.+) is not connected to (.+)$/],
  ["silent", /^(.+) is connected to (.+) and does not answer$/],
  ["entries-behind", /^(.+) is (\d+) entries behind$/],
  ["disk-full", /^the disk of (.+) is full: it takes no more writes$/],
  ["level-held", /^the cluster stays at feature level (\d+) until (.+) can do level (\d+) too$/],
  [
    "address-differs",
    /^the configuration of (.+) gives (.+) the (.+) address (.+); the cluster has recorded (.+)$/,
  ],
  ["bug-undone", /^entry (\d+) met a bug and was undone: (.+)$/],
];

/** The problems of a cluster as sentences. */
export function wrong(problems) {
  return problems.map((problem) => {
    for (const [key, pattern] of SENTENCES) {
      const found = pattern.exec(problem);
      if (found && has(`wrong.${key}`)) {
        const [, a, b, c, d, e] = found;
        return t(`wrong.${key}`, { a, b, c, d, e });
      }
    }
    return problem;
  });
}

/** Whether nothing is wrong, as far as the node knows. */
export const healthy = (status, cluster) =>
  Boolean(status.leader && status.ready && !cluster?.problems.length);
