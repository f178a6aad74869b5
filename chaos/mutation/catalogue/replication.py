"""Mutations of log replication and commit."""

from chaos.mutation.focus import CUTS, POWER, UNSENT
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "acknowledge-before-sync",
        "replication",
        "Votes and acknowledgements are sent before their records are durable.",
        (
            Edit(
                "consensus.raft.core:Core.send_durable",
                "self.required_sync <= self.log.synced",
                "True",
            ),
        ),
        focus=POWER,
    ),
    Mutation(
        "leader-counts-itself-before-sync",
        "replication",
        "The leader counts its own copy before syncing it.",
        (
            Edit(
                "consensus.raft.replication:Replication.advance_commit",
                "core.log.synced_index",
                "core.last().index",
            ),
        ),
        focus=POWER,
    ),
    Mutation(
        "refusal-counted",
        "replication",
        "A rejected append counts as acknowledged.",
        (Edit("consensus.rules.replication:next_after_response", "if ok:", "if True:"),),
        focus=CUTS,
    ),
    Mutation(
        "old-leader-heeded",
        "replication",
        "A follower accepts entries from a leader with a stale term.",
        (
            Edit(
                "consensus.raft.elections:Elections.accept_leader",
                "if term < core.term:",
                "if core.role == LEADER and term < core.term:",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "commit-of-an-older-term",
        "replication",
        "A leader commits entries of an older term by counting copies.",
        (
            Edit(
                "consensus.rules.replication:committed_index",
                "index > commit and term_at(index) == term",
                "index > commit",
            ),
            # One entry per append, or the leader's no-op would travel with the older entries.
            Edit(
                "consensus.raft.replication:Replication._send_entries",
                "if batch and size > core.settings.batch:",
                "if batch:",
            ),
        ),
        within=40,
        focus=UNSENT,
    ),
    Mutation(
        "commit-by-one-copy",
        "replication",
        "An entry is committed as soon as one voter has it.",
        (
            Edit(
                "consensus.rules.replication:committed_index",
                "ranked[len(voters) // 2]",
                "ranked[0]",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "matching-entries-cut",
        "replication",
        "An append truncates the log even if the entries match.",
        (
            Edit(
                "consensus.rules.replication:plan_append",
                "if term_at(index) != term:",
                "if index > commit:",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "follower-acknowledges-what-it-lacks",
        "replication",
        "A follower acknowledges one entry more than it has.",
        (
            Edit(
                "consensus.raft.replication:Replication.on_append",
                "self._respond(node, m.round, ok=plan.ok, index=plan.index, carried",
                "self._respond(node, m.round, ok=plan.ok, index=plan.index + plan.ok, carried",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "log-match-not-checked",
        "replication",
        "A follower appends without checking the previous entry's term.",
        (
            Edit(
                "consensus.rules.replication:plan_append",
                "elif term_at(prev_index) != prev_term:",
                "elif False:",
            ),
        ),
        within=10,
        focus=CUTS,
    ),
    Mutation(
        "commit-without-a-match",
        "replication",
        "A follower adopts the leader's commit index even if its log diverges.",
        (
            Edit(
                "consensus.raft.replication:Replication.on_append",
                "self._learn_commit(min(m.commit, plan.index))",
                "self._learn_commit(min(m.commit, core.last().index))",
            ),
            Edit(
                "consensus.raft.replication:Replication.on_append",
                "    if plan.ok:\n        if self._matched",
                "    if not plan.ok:\n"
                "        self._learn_commit(min(m.commit, core.last().index))\n"
                "    if plan.ok:\n"
                "        if self._matched",
            ),
        ),
        within=10,
        focus=CUTS,
    ),
    Mutation(
        "applied-before-committed",
        "replication",
        "A leader applies entries before they are committed.",
        (
            Edit(
                "consensus.raft.proposals:Proposals.apply_committed",
                "while core.applied < core.commit and",
                "while core.applied < (core.last().index if core.role == LEADER else"
                " core.commit) and",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "applied-index-jumps",
        "replication",
        "Every member skips every fiftieth entry.",
        (
            Edit(
                "consensus.raft.proposals:Proposals.apply_committed",
                "index = core.applied + 1\n",
                "index = core.applied + 1\n"
                "        if index % 50 == 0:\n"
                "            core.applied = index\n"
                "            continue\n",
            ),
        ),
    ),
    Mutation(
        "told-of-another-term",
        "replication",
        "A proposal is reported as applied although another entry replaced it.",
        (
            Edit(
                "consensus.raft.pending:WaitingCallers.applied",
                "outcome if caller.term == term else refused(NO_LEADER)",
                "outcome",
            ),
            Edit(
                "consensus.raft.pending:WaitingCallers.cut",
                "cut = sorted(known for known in self._by_index if known >= index)",
                "cut: list[int] = []",
            ),
        ),
        within=20,
        focus=CUTS,
    ),
    Mutation(
        "cut-told-as-refused",
        "replication",
        "A locally truncated proposal is reported as rejected instead of unknown.",
        (
            Edit(
                "consensus.raft.pending:WaitingCallers.cut",
                'unknown("another leader\'s log replaced the entry here")',
                "refused(NO_LEADER)",
            ),
        ),
        within=40,
        focus=CUTS,
    ),
)
