"""Events of transactions. The key of each is the id.

"transaction.progress" means that a tracked transaction has advanced. The data of
"transaction.retry" is the participant to which the leader must send the pending request now.
"transaction.due" means that a worker may claim a run now; it has no data. Neither has
"transaction.resumed", which means that a vote or a decision has ended the wait of a run.
"""

from typing import Any

from raftcoord.commands import TRANSACTION_PREFIXES
from raftcoord.machine.events import Collection, TransactionEvent
from raftcoord.machine.transactions.records import Transaction, name_of

TRANSACTIONS = Collection("transactions", has_names=False)
TRANSACTIONS.hides("transaction.retry", "transaction.due", "transaction.resumed")


def event_of(record: Transaction, level: int) -> TransactionEvent:
    """Return the data of an event that leaves the transaction in this state."""
    name = name_of(record) if level >= TRANSACTION_PREFIXES else ""
    return TransactionEvent(record.state, record.decision, record.reason, name)


@TRANSACTIONS.shows(
    TransactionEvent,
    "transaction.begun",
    "transaction.progress",
    "transaction.decided",
    "transaction.finished",
    "transaction.forgotten",
)
def _shown(data: TransactionEvent) -> dict[str, Any]:
    if data.reason is None:
        return {"state": data.state, "decision": data.decision}
    return {"state": data.state, "decision": data.decision, "reason": data.reason}
