"""Mutations of recovery from a corrupted journal tail."""

from typing import Any

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

TAILS: dict[str, Any] = {
    "seconds": 12.0,
    "pause": 0.8,
    "http_every": 0,
    "load": 60.0,
    "faults": {"flip_needed_tail": 5, "flip_tail": 1, "kill": 1},
}
"""Members lose acknowledged entries that few others hold."""

MUTATIONS = (
    Mutation(
        "cut-tail-votes",
        "journal",
        "A member that lost its log's tail still votes.",
        (
            Edit(
                "consensus.raft.elections:Elections.on_pre_vote_request",
                "not core.log.tail_cut and grants_pre_vote(",
                "grants_pre_vote(",
            ),
            Edit(
                "consensus.raft.elections:Elections.on_vote_request",
                "not core.log.tail_cut and grants_vote(",
                "grants_vote(",
            ),
        ),
        within=20,
        focus=TAILS,
    ),
    Mutation(
        "cut-tail-taken-for-unfinished",
        "journal",
        "Corruption after the last sync marker is treated as an incomplete write.",
        (
            Edit(
                "consensus.storage.recovery:_Reader._classify_tail",
                'return "unfinished" if segments.is_unfinished(data, end) else "damaged"',
                'return "unfinished"',
            ),
        ),
        within=10,
        focus=TAILS,
    ),
    Mutation(
        "damaged-header-taken-for-a-spare",
        "journal",
        "A new segment with a corrupted header is treated as unused.",
        (
            Edit(
                "consensus.storage.recovery:_Reader._classify_headerless",
                '    return "damaged"',
                "    return cut",
            ),
        ),
        within=20,
        focus=TAILS,
    ),
    Mutation(
        "cut-tail-forgotten-at-the-next-start",
        "journal",
        "A member forgets on its next restart that it lost its log's tail.",
        (
            Edit(
                "consensus.storage.recovery:_Reader.recover",
                "contents.tail_cut = headers[last][0].tail_cut",
                "contents.tail_cut = False",
            ),
        ),
        within=10,
        focus=TAILS,
    ),
    Mutation(
        "cut-tail-healed-by-any-append",
        "journal",
        "A member that lost its log's tail votes again after any append from a leader.",
        (
            Edit(
                "consensus.raft.replication:Replication.on_append",
                "    self.heard_time = (m.term, m.time)\n",
                "    self.heard_time = (m.term, m.time)\n    core.log.heal()\n",
            ),
        ),
        within=30,
        focus=TAILS,
    ),
    Mutation(
        "cut-tail-stands",
        "journal",
        "A member that lost its log's tail becomes a candidate.",
        (Edit("consensus.raft.elections:Elections.elect", "or core.log.tail_cut", ""),),
        within=10,
        focus=TAILS,
    ),
)
