"""Prometheus metrics.

This module keeps no state. Each scrape reads values that the node's components maintain anyway.
Only owed handoffs, failing callbacks and stalled runs are counted by a scan; see `backlog`.
So are the faults of pollers; see `pollers`.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import pairwise
from math import inf
from typing import Any, Final, Protocol

from prometheus_client import ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

from raftcoord.commands import Need
from raftcoord.consensus.status import NodeStatus
from raftcoord.consensus.timing import BOUNDS, Timing
from raftcoord.machine.budget import MEMORY
from raftcoord.machine.transactions.table import LISTED
from raftcoord.server.flow.pacing import Pacer
from raftcoord.server.flow.quotas import Quotas
from raftcoord.server.flow.start_queue import StartQueue
from raftcoord.server.operations.audit.log import Audit
from raftcoord.server.operations.certificates.expiry import FILES, Expiry
from raftcoord.server.operations.health.access import credential_expiries
from raftcoord.server.operations.health.backlog import (
    Backlog,
    Failures,
    Handoffs,
    Surveyor,
    backup_age,
)
from raftcoord.server.operations.health.capacity import Outlook, shortages
from raftcoord.server.operations.health.checks import (
    HealthSources,
    is_cut_off,
    problems_of,
    tolerated_failures,
    voters_of,
)
from raftcoord.server.operations.health.processor import SHORTAGE
from raftcoord.server.operations.health.sagas import StalledRuns
from raftcoord.server.operations.health_problems import PROBLEMS, HealthProblem
from raftcoord.server.operations.leader.members import members_of
from raftcoord.server.operations.output.stderr import log_writer
from raftcoord.server.operations.telemetry.pollers import MAX_NAMED, OTHERS, Faults, poller_faults
from raftcoord.server.operations.telemetry.request_metrics import RequestMetrics
from raftcoord.shared.incremental import Incremental

Metric = CounterMetricFamily | GaugeMetricFamily | HistogramMetricFamily

_LIMITS: Final = [*(str(bound) for bound in BOUNDS), "+Inf"]
_PROCESS: Final = ProcessCollector(registry=None)
_ATTEMPTS: Final = {
    "vote": ("ok", "refused", "ongoing", "failed"),
    "commit": ("ok", "ongoing", "failed"),
    "abort": ("ok", "ongoing", "failed"),
}
"""Outcomes by phase. All are exported from the start, so that `rate` sees the first failure."""


class MetricSources(HealthSources, Protocol):
    """The part of `AppContext` that metrics read."""

    @property
    def surveyor(self) -> Surveyor: ...
    @property
    def pacer(self) -> Pacer: ...
    @property
    def expiries(self) -> Callable[[], list[Expiry]]: ...
    @property
    def requests(self) -> RequestMetrics: ...
    @property
    def starts(self) -> StartQueue: ...
    @property
    def quotas(self) -> Quotas | None: ...
    @property
    def audit(self) -> Audit | None: ...
    @property
    def extra_warnings(self) -> Callable[[], list[HealthProblem]]: ...
    @property
    def callback_attempts(self) -> Mapping[tuple[str, str], int]: ...


async def render(context: MetricSources, caller: str | None = None) -> bytes:
    """Return all metrics in the Prometheus text format.

    Args:
        caller: the identity whose permissions decide which pollers are named. With access control,
            None names no poller.
    """

    def may_name(ring: str) -> bool:
        access = context.machine.access
        if not access.begun:
            return True
        return caller is not None and access.allows(caller, Need("read", "rings", ring))

    faults = await poller_faults(context.machine, context.pacer, may_name)
    backlog = await context.surveyor.survey(context.gateway, context.health)
    pollers = _pollers(faults), _unattended_pollers(backlog, may_name)
    metrics = [*_node(context, backlog), *pollers, *_PROCESS.collect()]
    return await context.pacer.run(_as_text(metrics))


def _as_text(metrics: list[Any]) -> Incremental[bytes]:
    """Format metrics in steps: the histograms of all routes together take 70 ms."""
    parts = []
    for before, metric in pairwise([None, *metrics]):
        text = generate_latest(_Collected(metric))
        is_continued = before is not None and before.name == metric.name
        parts.append(text.split(b"\n", 2)[2] if is_continued else text)  # HELP and TYPE only once
        yield
    return b"".join(parts)


class _Collected(Collector):
    """Collector of one metric that has been collected already."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterable[Metric]:
        return [self._metric]


def _node(context: MetricSources, backlog: Backlog) -> Iterator[Metric]:
    """Yield the `raftcoord_` metrics."""
    status = context.status()
    yield from _requests(context)
    yield from _consensus(status)
    yield from _members(status)
    yield from _waiting(context, status)
    yield from _state(context)
    yield from _memory(context)
    yield from _transactions(context)
    yield from _callbacks(context, backlog.failures)
    yield from _sagas(backlog.runs)
    yield from _handoffs(backlog.handoffs)
    yield _gauge(
        "relays_failing",
        "Relays of `raftcoord worker` that cannot connect to their database, or keep failing",
        backlog.relays.relays,
    )
    yield from _maintenance(context)
    yield from _logs(context)
    yield _processor(context)
    yield from _problems(problems_of(context, backlog))


def _processor(context: MetricSources) -> Metric:
    is_short = any(warning.code == SHORTAGE for warning in context.extra_warnings())
    return _gauge("processor_short", "1 if the node is short of processor time", is_short)


def _problems(problems: list[HealthProblem]) -> Iterator[Metric]:
    yield _gauge("problems", "Number of problems reported by /v1/cluster", len(problems))
    by_code = _labelled("problems_by_code", "Number of problems with each code", "code")
    for code in PROBLEMS:
        by_code.add_metric((code,), sum(problem.code == code for problem in problems))
    yield by_code


def _requests(context: MetricSources) -> Iterator[Metric]:
    """Yield the request histogram in parts, one for each route and status."""
    empty = partial(
        HistogramMetricFamily,
        "raftcoord_request_seconds",
        "Request latency in seconds, including any wait that the client requested;"
        " status 499 means that the client gave up",
        labels=("method", "route", "status"),
    )
    yield empty()
    for (route, status), timing in context.requests.timings.items():
        part, place = empty(), ("", "") if route is None else (route.method, route.path)
        _add(part, (*place, str(status)), timing)
        yield part


def _consensus(status: NodeStatus) -> Iterator[Metric]:
    yield _gauge("is_leader", "1 if this node is the leader", status.role == "leader")
    yield _gauge("ready", "1 if this node knows the leader and has caught up", status.ready)
    yield _gauge(
        "cut_off",
        "1 if this node cannot reach a majority of voters; its other metrics may then be stale",
        is_cut_off(status),
    )
    yield _gauge("voters", "Voting members", voters_of(status))
    spare = tolerated_failures(status)
    yield _gauge(
        "tolerated_failures",
        "Voters that can still fail without stopping writes; negative without a majority."
        " Only the leader considers lag and full disks",
        spare,
    )
    yield _gauge("term", "Current Raft term", status.term)
    yield _gauge("revision", "Revision of the local state", status.revision)
    yield _gauge("disk_full", "1 if this node's disk is full", status.full)
    yield _gauge("disk_hangs", "1 if a read or a write of the disk hangs", status.disk_hangs)
    spare_disk = inf if status.disk is None else status.disk.usable - status.disk.needed
    yield _gauge(
        "disk_spare_bytes",
        "Disk space beyond what the node needs; near 0, the disk is full",
        spare_disk,
    )
    yield _gauge("level", "The cluster's feature level", status.level)
    for name, description in _COUNTERS.items():
        metric = CounterMetricFamily(f"raftcoord_{name}", description)
        metric.add_metric((), status.counters.get(_NAMES.get(name, name), 0))
        yield metric
    for name, description in _TIMINGS.items():
        found = HistogramMetricFamily(f"raftcoord_{name}_seconds", description)
        _add(found, (), status.timings.get(name, Timing()))
        yield found


_COUNTERS: Final = {
    "leader_elections": "Raft elections in which this node was a candidate",
    "snapshots": "Snapshots taken by this node",
    "installs": "Snapshots received because this node was too far behind",
    "damaged_files": "Damaged files that this node has found while it runs",
    "peer_bytes_in": "Bytes received from other members",
    "peer_bytes_out": "Bytes sent to other members",
}
_NAMES: Final = {
    "leader_elections": "elections",
    "peer_bytes_in": "bytes_in",
    "peer_bytes_out": "bytes_out",
}
"""Keys in `NodeStatus.counters`, for metrics that are named differently."""
_TIMINGS: Final = {
    "sync": "Seconds until a journal write is durable",
    "apply": "Seconds for which applying a run of entries blocks the event loop",
}


def _members(status: NodeStatus) -> Iterator[Metric]:
    """Yield metrics about the other members. Only the leader knows their lag."""
    connected = _labelled("member_connected", "1 if the member is connected to this node", "member")
    lag = _labelled("member_lag", "Replication lag in entries, reported by the leader", "member")
    for name, member in members_of(status).items():
        if name != status.id:
            connected.add_metric((name,), member.connected)
            if member.lag is not None:
                lag.add_metric((name,), member.lag)
    yield connected
    yield lag


def _waiting(context: MetricSources, status: NodeStatus) -> Iterator[Metric]:
    queues = _labelled(
        "waiting",
        "Length of each queue at this node: waiting `acquires` and `claims` of runs; pending"
        " `commands`, which are `queued` for the log, `appended` or `forwarded` to the leader;"
        " messages `held` for a sync; `requests` that wait to start",
        "queue",
    )
    gateway = context.gateway
    depths = {
        "acquires": len(gateway.acquires),
        "commands": len(gateway.submissions),
        **{name: status.counters.get(name, 0) for name in _BACKLOG},
        "requests": context.starts.length,
        "claims": gateway.due_runs.waiters,
    }
    for name, depth in depths.items():
        queues.add_metric((name,), depth)
    yield queues
    waits = HistogramMetricFamily(
        "raftcoord_queue_wait_seconds", "Time in the start queue, of the requests that had to wait"
    )
    _add(waits, (), context.starts.waits)
    yield waits
    yield _gauge("watchers", "Open watches at this node", len(gateway.watches))
    yield from _refusals(context)


def _refusals(context: MetricSources) -> Iterator[Metric]:
    commands, reads = context.gateway.submissions, context.gateway.reads
    limits = _labelled("concurrency_limit", "Limit on started `commands` or `reads`", "what")
    limits.add_metric(("commands",), 2 * commands.limit)  # with and without priority
    limits.add_metric(("reads",), reads.limit)
    refused = CounterMetricFamily(
        "raftcoord_refused",
        "Requests rejected as overload (`commands`, `reads`) or by the rate limit (`caller`)",
        labels=("why",),
    )
    for name, at_limit in (("commands", commands.rejected), ("reads", reads.rejected)):
        refused.add_metric((name,), at_limit + context.starts.rejected[name])
    refused.add_metric(("caller",), 0 if context.quotas is None else context.quotas.refused)
    yield limits
    yield refused


_BACKLOG: Final = ("queued", "appended", "forwarded", "held")


def _state(context: MetricSources) -> Iterator[Metric]:
    """Yield metrics about the replicated state, which is the same on all up-to-date nodes."""
    machine = context.machine
    for gauge in machine.gauges():
        yield _gauge(*gauge)
    yield _gauge("alarms", "Retained alarms for entries that hit a bug", len(machine.alarms))


def _memory(context: MetricSources) -> Iterator[Metric]:
    """Yield the use of the memory budget. A limit or a time that does not exist is infinite."""
    machine = context.machine
    outlooks = context.capacity.outlooks(machine)
    budget = machine.budget.limit(MEMORY)
    yield _gauge("memory_budget_bytes", "Limit for the whole replicated state", budget or inf)
    low = shortages(outlooks)
    gauges: dict[str, tuple[str, Callable[[Outlook], float | None]]] = {
        "used_bytes": ("Counted size of a feature's records", lambda it: it.usage.used),
        "limit_bytes": ("A feature's own limit", lambda it: it.usage.limit),
        "free_bytes": ("Space by which a feature can still grow", lambda it: it.usage.free),
        "rows": ("Rows in a feature's tables", lambda it: it.usage.rows),
        "left_seconds": (
            "Estimated time until rejections can begin; +Inf without steady growth",
            lambda it: it.seconds_left,
        ),
        "low": ("1 if /v1/cluster reports the feature as low on memory", lambda it: it in low),
    }
    for name, (description, value_of) in gauges.items():
        gauge = _labelled(f"memory_{name}", description, "feature")
        for outlook in outlooks:
            value = value_of(outlook)
            gauge.add_metric((outlook.usage.name,), inf if value is None else value)
        yield gauge
    size = machine.transactions.bytes
    (usage,) = (it.usage for it in outlooks if it.usage.name == "transactions")
    space = inf if usage.free is None else min(size + usage.free, usage.limit or inf)
    yield _gauge("transaction_bytes", "Counted size of the transactions", size)
    yield _gauge("transaction_limit_bytes", "Space for transactions", space)


def _transactions(context: MetricSources) -> Iterator[Metric]:
    transactions = context.machine.transactions
    counts = transactions.count()
    counts.update(undoing=transactions.count_of("undoing"), lost=transactions.count_of("lost"))
    counts["over"] -= counts["undoing"]
    states = _labelled(
        "transactions",
        "Transactions by state: `open`; `committed` or `undoing`, and awaiting acknowledgements;"
        " `over`, but still retained; `lost` in a restore",
        "state",
    )
    for state, count in counts.items():
        states.add_metric((state,), count)
    yield states
    ages = _labelled(
        "transaction_age_seconds", "Longest time a transaction has been in a state", "state"
    )
    for state in LISTED:
        ages.add_metric((state,), context.gateway.ages.longest(state))
    yield ages


def _callbacks(context: MetricSources, failures: Failures) -> Iterator[Metric]:
    callbacks = failures.callbacks
    transactions = failures.transactions
    subject = "callbacks or in-process steps"
    yield _gauge("callbacks_failing", f"Pending {subject} whose last attempt failed", callbacks)
    yield _gauge("transactions_failing", f"Transactions whose {subject} keep failing", transactions)
    attempts = CounterMetricFamily(
        "raftcoord_callback_attempts",
        "Requests that this node sent to participants. The outcomes `refused` (a vote to abort)"
        " and `ongoing` (a request for more time) are not failures",
        labels=("phase", "outcome"),
    )
    for phase, outcomes in _ATTEMPTS.items():
        for labels in ((phase, outcome) for outcome in outcomes):
            attempts.add_metric(labels, context.callback_attempts.get(labels, 0))
    yield attempts


def _sagas(runs: StalledRuns) -> Iterator[Metric]:
    yield _gauge(
        "saga_steps_overdue",
        "Steps, undos and hooks of a `Saga` that have run for longer than `health.max_step_age` or"
        " their `attempt_timeout`",
        runs.overdue.count,
    )
    yield _gauge(
        "saga_runs_unattended",
        "Due runs of a `Saga` that no worker has taken for `health.max_step_age`",
        runs.unattended.count,
    )


def _handoffs(handoffs: Handoffs) -> Iterator[Metric]:
    age = handoffs.oldest[0].seconds if handoffs.oldest else 0
    yield _gauge("handoffs_owed", "Ring members yet to acknowledge a handoff", handoffs.owed)
    yield _gauge("handoff_age_seconds", "Age of the oldest unacknowledged handoff", age)


def _pollers(faults: Mapping[str, Faults]) -> Metric:
    gauge = GaugeMetricFamily(
        "raftcoord_poller_faults",
        "The `failing_keys`, `overdue_keys` and `failing_listings` that the workers of a `Poller`"
        f" report. At most {MAX_NAMED} pollers with faults are named; an empty `poller` has the sum"
        " of the others",
        labels=("poller", "kind"),
    )
    for poller, counts in faults.items():
        for kind, count in counts._asdict().items():
            gauge.add_metric((poller, kind), count)
    return gauge


def _unattended_pollers(backlog: Backlog, may_name: Callable[[str], bool]) -> Metric:
    gauge = GaugeMetricFamily(
        "raftcoord_pollers_unattended",
        f"1 for each `Poller` whose last worker has left. At most {MAX_NAMED} are named; an empty"
        " `poller` has the number of the others",
        labels=("poller",),
    )
    named = [ring for ring, _ in backlog.pollers[:MAX_NAMED] if may_name(ring)]
    gauge.add_metric((OTHERS,), len(backlog.pollers) - len(named))
    for ring in named:
        gauge.add_metric((ring,), 1)
    return gauge


def _maintenance(context: MetricSources) -> Iterator[Metric]:
    """Yield the metrics about backups, certificates and credentials."""
    age, max_age = backup_age(context.machine), context.health.max_backup_age
    yield _gauge("backup_age_seconds", "Time since the last recorded backup", age)
    yield _gauge("backup_max_age_seconds", "Configured maximum age of the backup, or 0", max_age)
    remaining = _labelled(
        "certificate_expiry_seconds", "Time until the first certificate of a file expires", "file"
    )
    expiries = context.expiries()
    for file in FILES:
        first = min((expiry.at for expiry in expiries if expiry.file == file), default=inf)
        remaining.add_metric((file,), first - time.time())
    yield remaining
    credentials = list(credential_expiries(context.gateway))
    left, due = (
        min((one.left for one in credentials), default=inf),
        sum(one.is_due for one in credentials),
    )
    yield _gauge("credential_expiry_seconds", "Time until the first credential expires", left)
    yield _gauge("credentials_expiring", "Credentials near the end of their lifetime", due)


def _logs(context: MetricSources) -> Iterator[Metric]:
    audit = None if context.audit is None else context.audit.file
    for name, title, writer in (("log", "Log", log_writer()), ("audit", "Audit log", audit)):
        lines = CounterMetricFamily(
            f"raftcoord_{name}_lines", f"{title} lines written or dropped", labels=("state",)
        )
        lines.add_metric(("written",), 0 if writer is None else writer.written)
        lines.add_metric(("dropped",), 0 if writer is None else writer.dropped)
        yield lines


def _gauge(name: str, description: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"raftcoord_{name}", description, value=float(value))


def _labelled(name: str, description: str, label: str) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"raftcoord_{name}", description, labels=(label,))


def _add(metric: HistogramMetricFamily, labels: Iterable[str], timing: Timing) -> None:
    buckets = list(zip(_LIMITS, timing.up_to(), strict=True))
    metric.add_metric(tuple(labels), buckets, timing.seconds)
