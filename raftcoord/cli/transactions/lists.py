"""The requests of `raftcoord tx` for the problems of transactions."""

from typing import Any, Final

from raftcoord.cli.shared.common import pages, warn
from raftcoord.cli.shared.prefixes import narrow
from raftcoord.client import Client
from raftcoord.client.extensions import each_response

_INCOMPLETE: Final = (
    "this list may miss overdue or unattended runs, because the node does not know when some runs"
    " last advanced: ask another node, or repeat the command after health.max_step_age"
)


def marked_entries(client: Client, prefix: str, **filters: str | None) -> list[Any]:
    """Fetch the transactions that the caller may read, with their `problems`."""
    responses = [
        response
        for one in narrow(client, "transactions", prefix)
        for response in each_response(
            client, "transactions", prefix=one, problems="true", **filters
        )
    ]
    if any(response.get("incomplete") for response in responses):
        warn(_INCOMPLETE)
    return [entry for response in responses for entry in response["transactions"]]


def problems_of(client: Client, key: str) -> list[str]:
    """Return the problems of the transaction with a key."""
    found = pages(client, "transactions", key=key, problems="true")
    return [problem for record in found for problem in record.get("problems", ())]
