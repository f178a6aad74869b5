"""The requests of `raftcoord tx` for the problems of transactions, which older nodes reject."""

from typing import Any, Final

from raftcoord.cli.shared.common import pages, warn
from raftcoord.cli.shared.prefixes import narrow
from raftcoord.client import Client
from raftcoord.client.extensions import each_response
from raftcoord.errors import Malformed, StateError

_NEW_PARAMETERS: Final = ("problems", "problem", "saga")
_OLD_NODE: Final = "a node of 0.7.0 or older"
_INCOMPLETE: Final = (
    "this list may miss overdue or unattended runs, because the node does not know when some runs"
    " last advanced: ask another node, or repeat the command after health.max_step_age"
)


def marked_entries(client: Client, prefix: str, **filters: str | None) -> list[Any]:
    """Fetch the transactions that the caller may read, with their `problems` if the node has them.

    Raises:
        StateError: the node lacks one of the filters.
    """
    prefixes = narrow(client, "transactions", prefix)

    def fetch(**query: str | None) -> list[Any]:
        responses = [
            response
            for one in prefixes
            for response in each_response(client, "transactions", prefix=one, **query)
        ]
        if any(response.get("incomplete") for response in responses):
            warn(_INCOMPLETE)
        return [entry for response in responses for entry in response["transactions"]]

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
