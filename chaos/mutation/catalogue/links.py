"""Mutations of the peer transport and of membership tracking."""

from chaos.mutation.focus import GARBAGE, MEMBERS, RESETS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

MUTATIONS = (
    Mutation(
        "frame-checksum-not-checked",
        "transport",
        "A frame with a wrong checksum is accepted.",
        (
            Edit(
                "consensus.transport.frames:FrameReader._decode", "zlib.crc32(body) != crc", "False"
            ),
        ),
        within=20,
        focus=GARBAGE,
    ),
    Mutation(
        "called-no-more",
        "transport",
        "A broken peer connection is not re-established.",
        (
            Edit(
                "consensus.transport.transport:PeerTransport.lost",
                "            peer.lost(self._environment.monotonic() - connection.linked_at)\n",
                "            pass\n",
            ),
        ),
        focus=RESETS,
    ),
    Mutation(
        "forwarded-twice",
        "transport",
        "A proposal is forwarded to the leader twice and not deduplicated.",
        (
            Edit(
                "consensus.raft.proposals:Proposals.process_queue",
                "        core.send(core.leader, forward)\n",
                "        core.send(core.leader, forward)\n"
                "        core.send(core.leader, forward)\n",
            ),
            Edit("machine.execution:Executor.execute_single", "if known is not None:", "if False:"),
            Edit("machine.execution:Executor.execute_batch", "if known is not None:", "if False:"),
        ),
    ),
    Mutation(
        "cut-configuration-stays",
        "membership",
        "A configuration stays in effect after its entry is truncated.",
        (
            Edit(
                "consensus.rules.membership:ConfigurationHistory.cut",
                "while len(self._known) > 1 and self._known[-1].index >= index:",
                "while False:",
            ),
        ),
        within=40,
        base="five",
        focus=MEMBERS,
    ),
    Mutation(
        "learner-never-promoted",
        "membership",
        "A member that rejoined as a learner is never promoted.",
        (
            Edit(
                "consensus.raft.raft:Raft._promote",
                "if not member.promote or",
                "if True or",
            ),
        ),
        within=10,
        base="five",
        focus=MEMBERS,
    ),
)
