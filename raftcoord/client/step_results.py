"""The results of a transaction's steps, of which some may not be readable.

A step without `db=` has acted by the time it returns, so no result can fail it. If JSON would
change that result, as it turns bytes into Base64, the worker stores it inside a marker, with the
cause. Every reader, in any process, then gets an error in place of the changed value. An operator
still finds the value in the transaction, because an undo by hand may need it.
"""

import logging
from collections.abc import Collection, Mapping
from typing import Any, Final, NoReturn

from raftcoord.client.json_values import NOT_ENCODABLE, reject_changes, through_json
from raftcoord.errors import Malformed

CAUSE: Final = "raftcoord.rejected"
"""The marker's key for the cause. Its other key is `value`."""

_log = logging.getLogger("raftcoord.sagas")


def marked_if_rejected(step: str, run: str | None, result: Any) -> Any:
    """Return a step's result, or a marker around it if JSON would change it."""
    try:
        reject_changes("result", result)
    except Malformed as error:
        try:
            value = through_json(result)
        except NOT_ENCODABLE:
            return result  # the vote drops it
        _log.warning("rejected the result of step %s of %s: %s", step, run, error.detail)
        return {CAUSE: error.detail, "value": value}
    return result


def is_rejected(stored: object) -> bool:
    """Return whether a stored result is a marker."""
    return isinstance(stored, dict) and stored.keys() == {CAUSE, "value"}


def readable(stored: dict[str, Any], dropped: Collection[str]) -> dict[str, Any]:
    """Return the results as a program reads them.

    Args:
        stored: the results in the cluster, by participant.
        dropped: the participants whose results the cluster has not stored.
    """
    causes = {name: result[CAUSE] for name, result in stored.items() if is_rejected(result)}
    if not causes and not dropped:
        return stored
    values = {name: result for name, result in stored.items() if name not in causes}
    return _IncompleteResults(values, causes, dropped)


class DeletedResults(dict[str, Any]):
    """The results of a shrunk transaction: none, with an error that says why."""

    def __missing__(self, name: str) -> NoReturn:
        raise KeyError(
            f"the result of {name} is no longer stored, because the transaction has shrunk: check"
            " its `shrunk` first; unless memory is short, `retention` keeps results for longer"
        )


class _IncompleteResults(dict[str, Any]):
    """Results by participant, whose errors say why one is missing."""

    def __init__(
        self, values: Mapping[str, Any], causes: Mapping[str, str], dropped: Collection[str]
    ) -> None:
        super().__init__(values)
        self._causes = causes
        self._dropped = dropped

    def __missing__(self, name: str) -> NoReturn:
        self._require_accepted(name)
        if name in self._dropped:
            raise KeyError(f"the result of {name} was not stored: it was too large, or not JSON")
        raise KeyError(name)

    def get(self, name: str, default: Any = None, /) -> Any:
        """Return a result, or the default. That would hide a rejected result, which raises."""
        if name not in self:
            self._require_accepted(name)
        return super().get(name, default)

    def __or__(self, other: Any) -> Any:
        return _IncompleteResults({**self, **other}, self._causes, self._dropped)

    def _require_accepted(self, name: str) -> None:
        if name in self._causes:
            text = f"step {name} has run, but its result was rejected: {self._causes[name]}"
            raise Malformed(text, field="result", allowed="a JSON value")
