"""The declaration of every health problem and warning: its code and its English text.

Codes and the names in braces are public, like error types; the texts may change. To add a problem,
declare it here, and translate it as `problem.CODE` in `console/zh.js`.
"""

from typing import Final

from raftcoord.consensus.status import TAIL_CUT
from raftcoord.server.schemas.cluster import HealthRecord, HealthReport
from raftcoord.shared.inputs import format_duration

_SET_BUDGET: Final = "`raftcoord budget set --memory SIZE`"
_MORE_MEMORY: Final = f"give the node more memory, or lower the budget with {_SET_BUDGET}"
_OUTRUN: Final = (
    "of {node} cannot hold the entries that arrive while {member} catches up; speed up its link, or"
    " write less for a while"
)
_CA: Final = 'certificate {position} ("{name}") in {file} of {node}'
_REPLACE_CA: Final = "replace it, or remove it if it is unused"
_BLOCKED: Final = "of {node} is blocked, so lines can be lost: check its reader or its disk"
_FAILS: Final = "of {node} cannot be written, so lines are lost: {error}"
_WAITS: Final = (
    "for {seconds}: `raftcoord tx ls --state {state}` shows what it and any others wait for"
)
_USE: Final = "{records} use {percent} % of their space"
_MORE_SPACE: Final = (
    "`raftcoord budget` shows the largest owner, and `raftcoord budget set --{limit} SIZE` raises"
    " the limit"
)
_BACK_UP: Final = "run `raftcoord snapshot save`, and check its schedule"

PROBLEMS: Final = {
    # Members.
    "not-a-member": "{node} is not a member of the cluster, as far as it knows",
    "cut-off": (
        "{node} cannot reach a majority of the voters: it commits nothing and cannot tell whether"
        " the others have a leader"
    ),
    "no-leader": (
        "{node} knows no leader but reaches a majority: either an election is in progress, or"
        " {node} was removed from the cluster"
    ),
    "election-waits-for-disk": (
        "{node} knows no leader: elections wait for the disk of {member}, where a sync takes"
        " {sync_ms} ms; check the volume, and start any voter that is down"
    ),
    "last-record-damaged": TAIL_CUT,
    "began-empty": (
        "{member} has lost its data, or had its first start after the others, so it votes only"
        " after a leader has caught it up: start the other voters. If they already have a leader,"
        " empty its folder and start it with `serve --join`. If a majority has lost its data,"
        ' keep the remaining data, and follow the runbook "Recover from a lost majority"'
    ),
    "catching-up": "{node} has not caught up with {leader} yet",
    "member-disconnected": "{member} is not connected to {node}",
    "other-cluster": (
        "{node} refuses {member}, because their data belongs to different clusters of the same"
        " name: stop the node that does not belong here, and replace its data"
    ),
    "member-too-old": (
        "{node} refuses {member}, whose release is too old to run beside its own: to upgrade, stop"
        " all nodes of that release and start them with the new one; first read 'Upgrade from an"
        " earlier release' in the manual, because that is irreversible and can cause an outage"
    ),
    "member-silent": "{member} is connected to {node} and does not answer",
    "member-lags": "{member} is {count} entries behind",
    "member-behind-slow": (
        "{member} is behind: it is catching up, or its link or disk is too slow for the writes"
    ),
    "member-behind-memory": "{member} is behind: the memory " + _OUTRUN,
    "member-behind-disk": "{member} is behind: the disk " + _OUTRUN,
    "no-spare-voter": (
        "the cluster tolerates no further failure: of {voters} voters, only {available} are"
        " available; do not stop any of them"
    ),
    "upgrade-unfinished": (
        "the cluster stays at feature level {level} until {members} can support level {highest} too"
    ),
    "address-differs": (
        "the configuration of {node} gives {member} the {kind} address {configured}; the cluster"
        " has recorded {recorded}"
    ),
    "alarm": "entry {entry} hit a bug and was rolled back: {what}, {error}",
    # A node's resources.
    "disk-full": "the disk of {node} is full: it rejects writes",
    "disk-nearly-full": (
        "the disk of {node} is nearly full: the node needs {needed_mib} of the {limit_mib} MiB that"
        " it can use; enlarge the disk, or delete data"
    ),
    "disk-slow": (
        "the disk of {node} is slow: a sync takes {sync_ms} ms, so leases shorter than {ttl} s can"
        " expire if the majority needs this node; check the volume before you stop another node"
    ),
    "disk-hangs": (
        "the disk of {node} hangs: the node counts for no majority until the disk responds; check"
        " the volume"
    ),
    "file-damaged": (
        "{file} of {node} is damaged, deleted or moved, and the node cannot restart without it:"
        " keep it running; if this lasts, its log names the remedy"
    ),
    "memory-nearly-full": (
        "{node} can run out of memory: its limit is {limit_mib} MiB ({source}), and the state has"
        " grown to {used_mib} MiB: " + _MORE_MEMORY
    ),
    "connection-limit": (
        "{node} has reached its limit of {count} connections, and rejects new ones: close unused"
        " ones, or raise limits.connections and the open-file limit (ulimit -n)"
    ),
    "log-blocked": "the log " + _BLOCKED,
    "log-fails": "the log " + _FAILS,
    "audit-log-blocked": "the audit log " + _BLOCKED,
    "audit-log-fails": "the audit log " + _FAILS,
    # Certificates and credentials.
    "certificate-expires": "the certificate of {node} expires at {date}: renew it",
    "certificate-expired": "the certificate of {node} expired at {date}: renew it",
    "certificate-rejected": "{node}: {error}; the previous certificate stays in use",
    "ca-expires": _CA + " expires at {date}: " + _REPLACE_CA,
    "ca-expired": _CA + " expired at {date}: " + _REPLACE_CA,
    "credentials-expire": (
        "credentials near the end of their lifetime: {count}; the first is {credential} of"
        " {identity}, which expires in {seconds}: replace each, then revoke it;"
        " `raftcoord access credentials` shows all"
    ),
    # Rings. Ending the session of a process that still serves the keys would give them two owners.
    "handoff-overdue": (
        "member {member} (session {session}) of ring {ring} has owed a handoff for {seconds}, and"
        " the keys that it lost have no owner: repair or stop its process; if a partition's task"
        " does not stop, the log of that process names it; end its session only after the process"
        " has stopped"
    ),
    "more-handoffs-overdue": "further ring members with an overdue handoff: {count}",
    # Transactions.
    "callbacks-fail": (
        "transactions whose steps or callbacks keep failing: {count}; the oldest is {transaction},"
        " at participant {participant} ({error}): repair the participant; `raftcoord tx ls` shows"
        " all errors"
    ),
    "relays-fail": (
        "relays that cannot use their database: {count}; one is that of {database}, in the worker"
        " with session {session}: `raftcoord workers` shows the workers, and their logs have the"
        " cause"
    ),
    "step-overdue": (
        "steps, undos or hooks that have been running for too long: {count}; the longest is {step}"
        " of transaction {transaction} ({saga}), for {seconds} in {process}: repair what it waits"
        " for, or stop that process so that another worker repeats it; if it needs so long, raise"
        " health.max_step_age or the saga's attempt_timeout"
    ),
    "run-unattended": (
        "due runs of sagas that no worker takes: {count}; transaction {transaction} ({saga}) has"
        " waited at {step} for {seconds}: start `raftcoord worker` for that saga, or check its"
        " workers; if they run only at intervals, raise health.max_step_age"
    ),
    "runs-held-back": (
        "due runs of sagas that cannot take their first step, because the state exceeds the memory"
        " budget: {count}; repair the runs that `raftcoord tx ls --problem any` lists, or make room"
        " with `raftcoord budget set --memory SIZE`"
    ),
    "transaction-stays-open": "transaction {transaction} has been open " + _WAITS,
    "transaction-stays-committed": (
        "transaction {transaction} has been committed and unacknowledged " + _WAITS
    ),
    "transaction-stays-undoing": (
        "transaction {transaction} has been undoing and unacknowledged " + _WAITS
    ),
    "transactions-lost": (
        "transactions that a restore interrupted: {count}; list them with"
        " `raftcoord tx ls --state lost`, finish or undo each by hand, then forget it"
    ),
    # The budget, and shares of limits.
    "budget-low": _USE + "; new ones can be rejected from {limit_percent} % on: " + _MORE_SPACE,
    "budget-filling": _USE + "; at the recent growth, the rest lasts for {seconds}: " + _MORE_SPACE,
    "budget-full": _USE + "; new ones can be rejected now: " + _MORE_SPACE,
    "budget-needed": (
        "the state has outgrown the default memory budget, and the cluster has none: set one with "
        + _SET_BUDGET
    ),
    "share-nearly-full": (
        "identity {identity} holds {percent} % of the space open to it under the limit `{limit}`,"
        " and can be rejected from {limit_percent} % on: find out why it needs so much, or raise"
        " the limit with `raftcoord budget set --{limit} SIZE`"
    ),
    "share-full": (
        "identity {identity} holds its whole share of {setting} on {node}, and gets no more: find"
        " out why it needs so many, or raise that limit"
    ),
    # Backups.
    "no-backup": "no backup is recorded: " + _BACK_UP,
    "backup-overdue": "no backup has been saved for {seconds}: " + _BACK_UP,
}

_BELOW: Final = (
    "the memory limit of {node} is {limit_mib} MiB ({source}), but the budget of {budget_mib} MiB"
)
WARNINGS: Final = {
    "admits-everyone": (
        "the cluster admits everyone: any client that reaches it can read and change all data, and"
        " make itself the administrator; enable access control with `raftcoord access begin`"
    ),
    "cluster-closed": (
        "the cluster is new, or has lost its data, and serves only the operator: restore a backup,"
        " or enable access control with `raftcoord access begin`"
    ),
    "no-budget": (
        "the cluster has no memory budget, so its state can outgrow the nodes' memory: set one"
        " with " + _SET_BUDGET
    ),
    "file-replaced": (
        "damaged files that {node} has found since it started: {count}; it has replaced {file};"
        " check its disk"
    ),
    "pollers-unattended": (
        "pollers without a worker: {count}, such as {poller} for {seconds}: start `raftcoord"
        " worker` for each, or run `raftcoord ring delete POLLER` if it is retired"
    ),
    "run-ages-unknown": (
        "runs of sagas that may have stalled unnoticed: {count}; {node} does not know when they"
        " last advanced, so it counts their ages from a snapshot: ask the other nodes, or check"
        " again after health.max_step_age"
    ),
    "transaction-ages-unknown": (
        "a transaction may have been {state} for too long unnoticed; {node} does not know since"
        " when, so it counts from a snapshot: see `raftcoord tx ls --state {state}`, or check again"
        " after health.max_transaction_age"
    ),
    "keys-forgotten-early": (
        "the keys of sagas' runs are remembered for only {seconds}, so a later repeat runs again:"
        " they fill their {limit_mib} MiB; to enlarge that, raise both limits with `raftcoord"
        " budget set --memory SIZE --transactions SIZE`, or give a `retention` to the sagas whose"
        " keys are not repeated"
    ),
    "processor-short": (
        "{node} is short of processor time, and gets {percent} % of a core; that can also cause"
        " slow syncs and elections: reduce its load, or give it more processor time"
    ),
    "memory-below-budget": _BELOW + " needs {needed_mib} MiB: " + _MORE_MEMORY,
    "memory-below-history": (
        _BELOW + " (with --history {history_mib}MiB) needs {needed_mib} MiB: " + _MORE_MEMORY
    ),
}
"""Advice that leaves the cluster healthy."""

TEMPLATES: Final = PROBLEMS | WARNINGS


class HealthProblem:
    """A problem or a warning.

    Args:
        code: a key of `TEMPLATES`.
        values: those that the template names. The strings are the subject, which tells problems
            with one code apart, so pass an id as a string. The numbers are figures, which vary
            with time and between nodes. The text shows the figure `seconds` as a duration.
    """

    def __init__(self, code: str, **values: str | float) -> None:
        self.code = code
        self.subject = {name: it for name, it in values.items() if isinstance(it, str)}
        self.figures = {name: it for name, it in values.items() if not isinstance(it, str)}
        if "seconds" in values:
            values["seconds"] = format_duration(self.figures["seconds"])
        self.text = TEMPLATES[code].format_map(values)

    def __repr__(self) -> str:
        return f"<HealthProblem {self.code}: {self.text}>"

    def record(self) -> HealthRecord:
        """Return the problem as the API shows it."""
        figures = {name: round(figure, 3) for name, figure in self.figures.items()}
        return {"code": self.code, "subject": self.subject, "figures": figures, "text": self.text}


def report(problems: list[HealthProblem], warnings: list[HealthProblem]) -> HealthReport:
    """Return the fields of a response that lists problems and warnings."""
    return {
        "problems": [problem.text for problem in problems],
        "warnings": [warning.text for warning in warnings],
        "problem_records": [problem.record() for problem in problems],
        "warning_records": [warning.record() for warning in warnings],
    }
