"""The replicated state machine: a function of the log, without clock, randomness or I/O.

Writes go through `Machine.apply`; reads through its components, such as `Machine.locks`.

- `machine`, `execution`, `slices`: applying entries and dispatching commands.
- `resource`: how a resource declares its tables, timers, commands and events.
- `store`: tables, savepoints, deadlines, snapshots and the change feed.
- `requests`, `replays`: request deduplication and idempotency keys.
- `sessions`, `locks`, `keys`, `rings`, `transactions`, `simple`, `access`: the resources.
- `events`: notifications for waiters and watchers.
- `budget`, `levels`, `backups`: the memory budget, the feature level and the last backup's time.
- `founding`, `successor`: the initial state of a new cluster, and of one restored from a backup.
- `run_notes`: the ages of sagas' runs, which snapshots carry beside the state.
- `lineage`: whether one state continues another.
"""

from raftcoord.machine.events import (
    COLLECTIONS,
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
    "COLLECTIONS",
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
