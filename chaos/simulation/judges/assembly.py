"""Construction of all judges for one run."""

from __future__ import annotations

from chaos.simulation.judges.applied_log import Chronicle
from chaos.simulation.judges.dedup import Once
from chaos.simulation.judges.models.access import Access
from chaos.simulation.judges.models.deadlines import Due
from chaos.simulation.judges.models.locks import Locks
from chaos.simulation.judges.models.retention import Forgetting
from chaos.simulation.judges.models.rings import Rings
from chaos.simulation.judges.models.sessions import Sessions
from chaos.simulation.judges.models.transactions import Decisions
from chaos.simulation.judges.raft.check_quorum import Reigns
from chaos.simulation.judges.raft.cluster_time import Clocks
from chaos.simulation.judges.raft.configurations import Configurations
from chaos.simulation.judges.raft.durability import Durability
from chaos.simulation.judges.raft.elections import ElectionSafety, Votes
from chaos.simulation.judges.raft.logs import Logs
from chaos.simulation.judges.raft.membership import Membership
from chaos.simulation.judges.raft.quorums import Platters
from chaos.simulation.judges.raft.reads import Reads
from chaos.simulation.judges.service.bounds import Bounds
from chaos.simulation.judges.service.callbacks import Telling
from chaos.simulation.judges.service.disconnects import Waits
from chaos.simulation.judges.service.full_disks import Room
from chaos.simulation.judges.service.levels import Levels
from chaos.simulation.judges.service.limits import Limits
from chaos.simulation.judges.service.liveness import Calm
from chaos.simulation.judges.service.peer_identity import Strangers
from chaos.simulation.judges.service.responses import Answers
from chaos.simulation.observer import Observer


def all_judges() -> tuple[Observer, ...]:
    """Create the judges for one run, in the order in which they must receive events."""
    once, due = Once(), Due()
    sessions = Sessions(due)
    locks, rings = Locks(due, sessions), Rings(sessions)
    decisions = Decisions(due, sessions, locks, rings)
    telling = Telling(decisions)
    access = Access()
    readers = (access, sessions, locks, rings, decisions, telling, due)
    chronicle = Chronicle(once, readers)
    logs = Logs(chronicle)
    platters = Platters(logs)
    chronicle.add(Durability(logs, platters))
    calm = Calm(chronicle, due)
    chronicle.add(calm)
    chronicle.add(Forgetting())
    return (
        ElectionSafety(),
        logs,
        Configurations(logs),
        platters,
        Votes(logs, platters),
        chronicle,
        once,
        due,
        Clocks(),
        Reads(),
        Answers(),
        Bounds(),
        Limits(),
        Waits(),
        calm,
        Reigns(),
        Membership(logs),
        Strangers(),
        telling,
        Room(),
        Levels(),
        access,
    )
