"""Paginated listing of transactions."""

from collections.abc import Callable, Iterable

from msgspec.msgpack import encode

from raftcoord.commands import Vote
from raftcoord.machine.transactions.table import Selection, selection_of
from raftcoord.machine.transactions.transactions import Transactions
from raftcoord.machine.transactions.views import TransactionView

MAX_SCANNED = 2_000
"""Transactions scanned per page, which takes a few milliseconds."""
MAX_LISTED = 2_000
"""Participants and guards per page. Each can take a kilobyte."""
MAX_BYTES = 512 << 10
"""MessagePack that a page decodes or shows, after which it ends."""


def page(
    transactions: Transactions,
    state: Selection | None = None,
    after: int | None = None,
    limit: int = 100,
    prefix: str = "",
    is_visible: Callable[[int], bool] = lambda number: True,
    outcome: Vote | None = None,
    *,
    infix: str = "",
    among: Iterable[int] | None = None,
) -> tuple[list[TransactionView], int | None]:
    """Return a page of transactions sorted by id, and the next cursor (None at the end).

    A page can be short: it scans at most 2,000 transactions, and fewer if they have many
    participants or much data.

    Args:
        state: only transactions in this state; None for all that are not lost.
        after: cursor from the previous page.
        limit: maximum number of transactions.
        prefix: only transactions whose key starts with this text.
        is_visible: returns whether the caller may read the transaction with an id.
        outcome: only transactions with this decision. Open and lost ones have none.
        infix: only transactions whose key contains this text.
        among: the sorted ids above `after` to scan in place of all. The state `lost` ignores it.
    """

    def is_selected(key: str | None) -> bool:
        return (key or "").startswith(prefix) and infix in (key or "")

    numbers = transactions.after(state, after) if among is None or state == "lost" else among
    found: list[TransactionView] = []
    shown = size = 0
    for seen, number in enumerate(numbers):
        if len(found) >= limit or seen >= MAX_SCANNED or shown >= MAX_LISTED or size >= MAX_BYTES:
            return found, after
        after = number
        view = _match(transactions, number, state, is_selected, is_visible, outcome)
        if view is None:
            size += transactions.stored.finished.size(number)
        else:
            found.append(view)
            size += len(encode(view))
            shown += len(view.participants) + len(view.guards)
    return found, None


def _match(
    transactions: Transactions,
    number: int,
    state: Selection | None,
    is_selected: Callable[[str | None], bool],
    is_visible: Callable[[int], bool],
    outcome: Vote | None,
) -> TransactionView | None:
    if state == "lost":
        lost = transactions.lost[number]
        matches = outcome is None and lost.last == number and is_selected(lost.key)
        return transactions.get_lost(number) if matches and is_visible(number) else None
    record = transactions.find(number)
    if record is None or outcome not in (None, record.decision):
        return None
    if not is_selected(record.key) or not is_visible(number):
        return None
    return transactions.get(number) if state in (None, record.state, selection_of(record)) else None
