"""Mutations of full-disk handling."""

from typing import Any

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

FULL: dict[str, Any] = {
    "seconds": 16.0,
    "pause": 4.0,
    "http_every": 0,
    "load": 150.0,
    "faults": {"full_disk_of_leader": 1},
    "workloads": ("locks", "sessions", "rings", "transactions"),
}
"""The leader's disk is full for a long time, with no other faults."""

OFTEN: dict[str, Any] = {**FULL, "pause": 0.7, "faults": {"full_disk": 1}}
OFTEN_MOST: dict[str, Any] = {**FULL, "pause": 3.0, "faults": {"full_disk_of_majority": 1}}

MUTATIONS = (
    Mutation(
        "full-disk-not-heeded",
        "journal",
        "A leader with a full disk appends client commands.",
        (
            Edit(
                "consensus.raft.replication:Replication.has_space",
                "return not core.log.full and is_quorum(core.voters - full, core.voters)",
                "return True",
            ),
        ),
        within=10,
        focus=OFTEN,
    ),
    Mutation(
        "full-followers-not-heeded",
        "journal",
        "A leader appends client commands while a majority of disks is full.",
        (
            Edit(
                "consensus.raft.replication:Replication.has_space",
                "return not core.log.full and is_quorum(core.voters - full, core.voters)",
                "return not core.log.full",
            ),
        ),
        within=10,
        focus=OFTEN_MOST,
    ),
    Mutation(
        "no-hand-over-for-room",
        "journal",
        "A leader with a full disk does not transfer leadership.",
        (
            Edit(
                "consensus.raft.raft:Raft._transfer_for_space",
                "for node in core.peers():",
                "for node in ():",
            ),
        ),
        within=10,
        focus=FULL,
    ),
)
