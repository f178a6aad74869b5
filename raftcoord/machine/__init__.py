"""The replicated state machine. No clock, no randomness, no I/O: a function of the log.

`Machine.apply` is the way in; the tables (`machine.locks.locks`, `machine.rings.rings`, …) answer reads.
"""

from raftcoord.machine.events import (
    AlarmRaised,
    Event,
    LockGranted,
    LockReleased,
    RequestId,
    SessionEvent,
    TransactionEvent,
    WaitEnded,
)
from raftcoord.machine.machine import Applied, Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.machine.store.feed import shown

__all__ = [
    "Alarm",
    "AlarmRaised",
    "Applied",
    "Event",
    "LockGranted",
    "LockReleased",
    "Machine",
    "RequestId",
    "SessionEvent",
    "TransactionEvent",
    "WaitEnded",
    "shown",
]
