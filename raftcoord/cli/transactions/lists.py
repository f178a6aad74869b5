"""The requests of `raftcoord tx` for the problems of transactions."""

from typing import Any

from raftcoord.cli.shared.common import UNKNOWN_AGES, warn
from raftcoord.cli.shared.prefixes import narrow
from raftcoord.client import Client
from raftcoord.client.extensions import each_response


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
        warn(f"this list may miss overdue or unattended runs, {UNKNOWN_AGES}")
    return [entry for response in responses for entry in response["transactions"]]


def problems_of(client: Client, key: str, *, is_run: bool) -> list[str]:
    """Return the problems of the unfinished transaction with a key, and warn if one may be missing.

    Args:
        is_run: whether it is the run of a `Saga`. Only those can be overdue or unattended.
    """
    (response,) = each_response(client, "transactions", key=key, problems="true")
    problems = [one for record in response["transactions"] for one in record.get("problems", ())]
    is_stalled = "overdue" in problems or "unattended" in problems
    if is_run and not is_stalled and response.get("incomplete"):
        warn(f"this run may be overdue or unattended, {UNKNOWN_AGES}")
    return problems
