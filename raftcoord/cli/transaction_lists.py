"""The requests of `raftcoord tx` for the problems of transactions, which older nodes reject."""

from typing import Any, Final

from raftcoord.cli.common import pages, warn
from raftcoord.cli.prefixes import narrow
from raftcoord.client import Client
from raftcoord.errors import Malformed, StateError

_NEW_PARAMETERS: Final = ("problems", "problem", "saga")
_OLD_NODE: Final = "a node of 0.7.0 or older"


def marked_entries(client: Client, prefix: str, **filters: str | None) -> list[Any]:
    """Fetch the transactions that the caller may read, with their `problems` if the node has them.

    Raises:
        StateError: the node lacks one of the filters.
    """
    prefixes = narrow(client, "transactions", prefix)

    def fetch(**query: str | None) -> list[Any]:
        return [
            entry
            for one in prefixes
            for entry in pages(client, "transactions", prefix=one, **query)
        ]

    try:
        return fetch(problems="true", **filters)
    except Malformed as error:
        if not _is_from_old_node(error):
            raise
    if filters.get("problem") or filters.get("saga"):
        raise StateError(
            f"{_OLD_NODE} cannot filter by --problem or --saga: upgrade all nodes, or open the"
            " console of a newer one"
        )
    warn(f"{_OLD_NODE} has responded, so this list does not mark the problems")
    return fetch(**filters)


def problems_of(client: Client, key: str) -> list[str]:
    """Return the problems of the transaction with a key; none if the node is too old to tell."""
    try:
        found = pages(client, "transactions", key=key, problems="true")
    except Malformed as error:
        if not _is_from_old_node(error):
            raise
        return []
    return [problem for record in found for problem in record.get("problems", ())]


def _is_from_old_node(error: Malformed) -> bool:
    """Return whether a node has rejected a parameter itself, not its value."""
    # The error for an unknown parameter lists the known ones.
    known = error.fields.get("allowed", "").split(", ")
    return error.fields.get("field") in _NEW_PARAMETERS and "prefix" in known
