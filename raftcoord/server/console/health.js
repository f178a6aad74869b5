// Translates the node's English problem messages into the user's language.

import { has, t } from "./texts.js";

/** Patterns for the messages of `operations/health.py`; the groups become {a}, {b}, and so on. */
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
  ["level-held", /^the cluster stays at feature level (\d+) until (.+) can support level (\d+) too$/],
  [
    "address-differs",
    /^the configuration of (.+) gives (.+) the (.+) address (.+); the cluster has recorded (.+)$/,
  ],
  ["bug-undone", /^entry (\d+) hit a bug and was rolled back: (.+)$/],
];

/** Return the translated problems. */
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

/** Return whether the node knows of no problem. */
export const healthy = (status, cluster) =>
  Boolean(status.leader && status.ready && !cluster?.problems.length);
