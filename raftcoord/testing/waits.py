"""Waits for locks that end in real time, although cluster time stands still.

A client measures `wait` with its own clock, but the state machine ends a wait only when cluster
time reaches its deadline. Advancing cluster time by the wait would also expire leases, among them
the holder's. So the deadline of this one wait is moved to the present instead, and the state
machine ends it with its usual error. Changing a table outside a log entry is safe only because no
other node has to reach the same state.
"""

from typing import Any, Final

from msgspec.structs import replace

from raftcoord.commands import AcquireLock, AcquireLocks, AnyCommand
from raftcoord.machine.events import RequestId
from raftcoord.server.gateway.gateway import Gateway, Sent
from raftcoord.server.gateway.waiters import AcquireWait
from raftcoord.server.operations.leader.duties import advance_payload
from raftcoord.testing.node import LocalNode

RETRY_DELAY: Final = 0.01
"""Seconds between attempts to end a wait that is not queued yet, or while there is no leader."""


class RealTimeGateway(Gateway):
    """A gateway of a `LocalNode` that ends each wait for a lock or an election in real time."""

    _node: LocalNode

    def send(self, command: AnyCommand, *args: Any, **options: Any) -> Sent | None:
        sent = super().send(command, *args, **options)
        if isinstance(command, AcquireLock | AcquireLocks) and command.wait:
            assert isinstance(sent, AcquireWait)
            self.loop.call_later(command.wait / 1000, self._end_wait, sent)
        return sent

    def _end_wait(self, wait: AcquireWait) -> None:
        if wait.outcome is not None:
            return
        if not (wait.queued and self._node.has_leader):
            self.loop.call_later(RETRY_DELAY, self._end_wait, wait)
            return
        request = RequestId(self.submissions.gateway, self.submissions.boot, wait.seq)
        queues, now = self.machine.locks.queues, self.machine.clock
        for sequence, waiter in list(queues.waiters.items()):
            if request in waiter.requests():
                asked = [
                    replace(each, ends=now) if each.request == request else each
                    for each in waiter.asked
                ]
                queues.set_requests(sequence, waiter, tuple(asked))
        self.machine._store.commit()
        # Not `advance`: the machine's next deadline is that of its last entry.
        self._node.append(advance_payload(self._node.term))
