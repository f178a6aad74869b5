"""Construction of all judges for one run."""

from __future__ import annotations

from chaos.simulation.judges.applied_log import AppliedLog
from chaos.simulation.judges.dedup import DedupModel
from chaos.simulation.judges.models.access import AccessModel
from chaos.simulation.judges.models.budget import BudgetModel
from chaos.simulation.judges.models.deadlines import DeadlineModel
from chaos.simulation.judges.models.locks import LockModel
from chaos.simulation.judges.models.retention import RetentionModel
from chaos.simulation.judges.models.rings import RingModel
from chaos.simulation.judges.models.sagas import SagaModel
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.judges.models.slots import SlotModel
from chaos.simulation.judges.models.transactions import TransactionModel
from chaos.simulation.judges.safety.check_quorum import CheckQuorum
from chaos.simulation.judges.safety.cluster_time import ClusterTime
from chaos.simulation.judges.safety.configurations import Configurations
from chaos.simulation.judges.safety.durability import Durability
from chaos.simulation.judges.safety.elections import ElectionSafety, Votes
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.membership import Membership
from chaos.simulation.judges.safety.quorums import DurableJournals
from chaos.simulation.judges.safety.reads import Reads
from chaos.simulation.judges.service.bounds import Bounds
from chaos.simulation.judges.service.callbacks import Callbacks
from chaos.simulation.judges.service.disconnects import Disconnects
from chaos.simulation.judges.service.full_disks import FullDisks
from chaos.simulation.judges.service.levels import FeatureLevels
from chaos.simulation.judges.service.limits import Limits
from chaos.simulation.judges.service.liveness import Liveness
from chaos.simulation.judges.service.peer_identity import PeerIdentity
from chaos.simulation.judges.service.responses import Responses
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import Observer


def all_judges() -> tuple[Observer, ...]:
    """Create the judges for one run, in the order in which they must receive events."""
    dedup, deadlines = DedupModel(), DeadlineModel()
    sessions = SessionModel(deadlines)
    locks, rings = LockModel(deadlines, sessions), RingModel(sessions)
    transactions = TransactionModel(deadlines, sessions, locks, rings)
    callbacks = Callbacks(transactions)
    budget = BudgetModel()
    access, sagas = AccessModel(), SagaModel(budget)
    readers = (access, sessions, locks, rings, transactions, sagas, callbacks, deadlines)
    applied_log = AppliedLog(dedup, readers)
    logs = Logs(applied_log)
    journals = DurableJournals(logs)
    applied_log.add(Durability(logs, journals))
    liveness = Liveness(applied_log, deadlines)
    applied_log.add(liveness)
    applied_log.add(RetentionModel(sagas))
    applied_log.add(SlotModel())
    applied_log.add(budget)
    requests = SagaRequests(sagas, budget, liveness)
    applied_log.add(requests)
    return (
        ElectionSafety(),
        logs,
        Configurations(logs),
        journals,
        Votes(logs, journals),
        applied_log,
        dedup,
        deadlines,
        ClusterTime(),
        Reads(),
        Responses(),
        Bounds(),
        Limits(),
        Disconnects(),
        liveness,
        CheckQuorum(),
        Membership(logs),
        PeerIdentity(),
        callbacks,
        sagas,
        requests,
        budget,
        FullDisks(),
        FeatureLevels(),
        access,
    )
