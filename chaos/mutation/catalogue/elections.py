"""Mutations of Raft leader election."""

from chaos.mutation.focus import CUTS, KILLS, RIVALS, WIPES
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "vote-twice",
        "elections",
        "A member votes for every candidate of its term.",
        (
            Edit(
                "consensus.rules.elections:grants_vote",
                "voted_for in (None, candidate)",
                "True",
            ),
        ),
        focus=RIVALS,
        within=20,
        base="five",
    ),
    Mutation(
        "vote-forgotten",
        "elections",
        "A vote is kept only in memory and lost on restart.",
        (
            Edit(
                "consensus.raft.elections:Elections.on_vote_request",
                "core.set_term(m.term, node.id)",
                "core.voted_for = node.id",
            ),
        ),
        within=30,
        focus=RIVALS,
    ),
    Mutation(
        "term-not-persisted",
        "elections",
        "Terms and votes never reach the journal.",
        (
            Edit(
                "consensus.raft.core:Core.set_term",
                "self._SyncObj__setCurrentTerm(term, voted_for)",
                "self._SyncObj__raftCurrentTerm, self._SyncObj__votedForNodeId = term, voted_for",
            ),
        ),
        focus=KILLS,
    ),
    Mutation(
        "vote-for-a-shorter-log",
        "elections",
        "A candidate gets votes even if its log is out of date.",
        (
            Edit("consensus.rules.elections:grants_vote", " and theirs >= mine", ""),
            Edit("consensus.rules.elections:grants_pre_vote", " and theirs >= mine", ""),
        ),
        focus=CUTS,
        within=20,
    ),
    Mutation(
        "quorum-one-short",
        "elections",
        "A candidate wins with one vote less than a majority.",
        (
            Edit(
                "consensus.rules.elections:is_quorum",
                "2 * len(voters.intersection(ids)) > len(voters)",
                "2 * len(voters.intersection(ids)) + 2 > len(voters)",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "deposed-leader-keeps-answering",
        "elections",
        "A leader adopts a higher term without stepping down.",
        (
            Edit(
                "consensus.raft.elections:Elections.follow",
                "if was != FOLLOWER:",
                "if was == LEADER and leader is None:\n        return\n    if was != FOLLOWER:",
            ),
        ),
        focus=CUTS,
    ),
    Mutation(
        "new-leader-drops-what-is-not-committed",
        "elections",
        "A new leader truncates its log to its commit index.",
        (
            Edit(
                "consensus.raft.core:Core.start_leading",
                "super()._SyncObj__onBecomeLeader()",
                "if self.last().index > self.commit:\n"
                "        self.truncate_log(self.commit + 1)\n"
                "        self.hooks.log_truncated(self.commit + 1)\n"
                "    super()._SyncObj__onBecomeLeader()",
            ),
        ),
        focus=KILLS,
    ),
    Mutation(
        "wiped-member-votes",
        "membership",
        "A member that lost its data directory returns as the same voter.",
        (
            Edit(
                "consensus.bootstrap.startup:new_incarnation",
                'int.from_bytes(environment.random_bytes(6), "big") + 1',
                "0",
            ),
        ),
        within=20,
        focus=WIPES,
    ),
    Mutation(
        "stale-answer-counted",
        "transport",
        "Responses from one incarnation of a member are counted for another.",
        (
            Edit(
                "consensus.raft.core:Core.same_incarnation",
                "link is not None and link.incarnation == member.incarnation",
                "link is not None",
            ),
        ),
        within=10,
        focus=WIPES,
    ),
)
