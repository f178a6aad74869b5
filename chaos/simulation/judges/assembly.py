"""Construction of all judges for one run."""

from __future__ import annotations

from chaos.simulation.judges.models.log import Models
from chaos.simulation.judges.safety.applied_log import AppliedLog
from chaos.simulation.judges.safety.cluster_time import ClusterTime
from chaos.simulation.judges.safety.configurations import Configurations
from chaos.simulation.judges.safety.durability import Durability
from chaos.simulation.judges.safety.leaders import Leaders
from chaos.simulation.judges.safety.logs import Logs
from chaos.simulation.judges.safety.order import Order
from chaos.simulation.judges.safety.promised_leases import PromisedLeases
from chaos.simulation.judges.safety.reads import Reads
from chaos.simulation.judges.service.bounds import Bounds
from chaos.simulation.judges.service.callbacks import Callbacks
from chaos.simulation.judges.service.disconnects import Disconnects
from chaos.simulation.judges.service.expiry import Expiry
from chaos.simulation.judges.service.full_disks import FullDisks
from chaos.simulation.judges.service.levels import FeatureLevels
from chaos.simulation.judges.service.liveness import Liveness
from chaos.simulation.judges.service.peer_identity import PeerIdentity
from chaos.simulation.judges.service.retention import Retention
from chaos.simulation.judges.service.runs import ClaimedRuns, WaitingClaims
from chaos.simulation.judges.service.sagas import SagaRequests
from chaos.simulation.observer import Observer


def all_judges() -> tuple[Observer, ...]:
    """Create the judges for one run, in the order in which they must receive events."""
    models, liveness = Models(), Liveness()
    applied_log = AppliedLog(models)
    logs = Logs(applied_log)
    durability = Durability(logs)
    expiry = Expiry(models.deadlines, liveness)
    callbacks = Callbacks(models.transactions)
    sagas = SagaRequests(models.sagas, models.budget, liveness)
    claimed_runs = ClaimedRuns(models.sagas)
    order = Order()
    models.readers += (order.read, callbacks.read, expiry.read, durability.read, sagas.read)
    models.readers.append(claimed_runs.read)
    return (
        Leaders(),
        logs,
        Configurations(logs),
        durability,
        applied_log,
        ClusterTime(),
        PromisedLeases(),
        Reads(),
        order,
        Bounds(),
        Disconnects(),
        liveness,
        expiry,
        PeerIdentity(),
        callbacks,
        sagas,
        claimed_runs,
        WaitingClaims(models.due_runs),
        FullDisks(),
        Retention(),
        FeatureLevels(),
        *models.all,
    )
