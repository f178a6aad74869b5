"""Many objects in a SQLAlchemy session whose commits do not expire them.

A batch job loads n objects, and fences one transaction for each. If every fence reread them all,
the job would read n² rows. So beyond `MAX_KEPT` objects of a class, a fence skips those that were
reread in an earlier transaction.

A skipped object may be stale. So before each flush of the fenced transaction, its modified columns
are read, and the flush is rejected if it would overwrite a value that the session has not seen.
That costs one query for each flush. It passes an object that the program has refreshed, a change
of another column, and a value that SQL computes. It cannot notice a decision that only reads.

Rejecting the fence itself, or every flush of a skipped object, would break a correct job: one that
loads its objects under the lock.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet

from raftcoord.client import Misused
from raftcoord.contrib.sql.orms import stored_rows

MAX_KEPT: Final = 200
"""Most objects of a class that every fence rereads. Each takes about 25 µs."""
_CONTAINERS: Final = dict, list, set
"""The types whose changes in place are checked. SQLAlchemy does not keep their former values."""
_UNKNOWN: Final = object()

_log = logging.getLogger("raftcoord.client")


@dataclass(slots=True)
class _Reread:
    """The last reread of one object.

    Attributes:
        transaction: number of its transaction; see `_Kept`.
        written: the attributes that flushes have written since.
        was_skipped: whether a fence has skipped the object since.
        copies: by attribute, a container and a copy of its unmodified content.
    """

    transaction: int
    written: set[str] = field(default_factory=set)
    was_skipped: bool = False
    copies: dict[str, tuple[object, object]] = field(default_factory=dict)


@dataclass(slots=True)
class _Kept:
    """The record of one session. It must not refer to that.

    Attributes:
        count: number of its fenced transactions so far.
        skipped: by mapper, the last transaction in which a fence has skipped objects.
        latest: the last fenced transaction, of a `Connection`.
    """

    rereads: WeakKeyDictionary[Any, _Reread] = field(default_factory=WeakKeyDictionary)
    count: int = 0
    skipped: dict[Any, Any] = field(default_factory=dict)
    latest: Any = None


_sessions: WeakKeyDictionary[Any, _Kept] = WeakKeyDictionary()
_warned: WeakSet[Any] = WeakSet()
"""The mappers that have exceeded `MAX_KEPT`."""


def select(session: Any, connection: Any, mapper: Any, states: list[Any]) -> list[Any]:
    """Return which of a class's objects the fence must reread, and guard the others."""
    if session.expire_on_commit or len(states) <= MAX_KEPT:
        if session in _sessions:
            _sessions[session].skipped.pop(mapper, None)
            for state in states:
                _sessions[session].rereads.pop(state, None)
        return states
    kept = _record_of(session)
    transaction = connection.get_transaction() or connection.begin()
    if transaction is not kept.latest:
        kept.latest = transaction
        kept.count += 1
    names = list(stored_rows.columns_of(mapper))
    due = []
    for state in states:
        last = kept.rereads.get(state)
        if last is None or last.written or last.transaction == kept.count:
            kept.rereads[state] = _Reread(kept.count)
            due.append(state)
        elif not last.was_skipped:
            last.was_skipped = True
            _copy_containers(state, names, last)
        elif last.copies:  # every fence visits every object, so it looks only at these columns
            _copy_containers(state, last.copies, last)
    if len(due) < len(states):
        kept.skipped[mapper] = transaction
        _warn_once(mapper)
    return due


def _record_of(session: Any) -> _Kept:
    if session not in _sessions:
        import_module("sqlalchemy.event").listen(session, "before_flush", _check_flush)
        _sessions[session] = _Kept()
    return _sessions[session]


def _copy_containers(state: Any, names: Iterable[str], last: _Reread) -> None:
    values = state.dict
    for name in names:
        value = values.get(name)
        is_missing = isinstance(value, _CONTAINERS) and not _is_copied(last, name, value)
        if is_missing and name in state.unmodified:
            last.copies[name] = value, deepcopy(value)


def _is_copied(last: _Reread, name: str, value: object) -> bool:
    """Return whether a container is the one that was copied. A refresh replaces it."""
    return name in last.copies and last.copies[name][0] is value


def _warn_once(mapper: Any) -> None:
    if mapper not in _warned:
        _warned.add(mapper)
        text = (
            "a session with expire_on_commit=False keeps more than %d objects of %s, so each is"
            " reread in only one fenced transaction: refresh those that you use after the fence"
        )
        _log.warning(text, MAX_KEPT, mapper.class_.__name__)


def _check_flush(session: Any, *_: object) -> None:
    """Raise Misused if a flush would overwrite a change that a fence has skipped."""
    kept = _sessions[session]
    modified = _modified(session)
    rereads = {state: kept.rereads[state] for state in modified if state in kept.rereads}
    by_mapper: dict[Any, dict[Any, _Reread]] = defaultdict(dict)
    for state, last in rereads.items():
        transaction = kept.skipped.get(state.mapper)
        if transaction is not None and transaction.is_active and last.transaction < kept.count:
            by_mapper[state.mapper][state] = last
    for mapper, skipped in by_mapper.items():
        _check_class(kept.skipped[mapper].connection, mapper, skipped, modified)
    for state, last in rereads.items():
        last.written |= modified[state]


def _modified(session: Any) -> dict[Any, set[str]]:
    """Return each state's modified attributes, and the foreign keys that the flush will set."""
    inspect = import_module("sqlalchemy").inspect
    modified: dict[Any, set[str]] = defaultdict(set)
    for state in map(inspect, (*session.dirty, *session.new)):
        names = state.manager.keys() - state.unmodified
        modified[state] |= names
        for relationship in state.mapper.relationships:
            direction = relationship.direction.name
            if relationship.key not in names or direction == "MANYTOMANY":
                continue
            history = state.attrs[relationship.key].history
            moved = [each for each in (*history.added, *history.deleted) if each is not None]
            for child in [state] if direction == "MANYTOONE" else map(inspect, moved):
                for _, column in relationship.synchronize_pairs:
                    modified[child].add(child.mapper.get_property_by_column(column).key)
    return modified


def _check_class(
    connection: Any, mapper: Any, skipped: dict[Any, _Reread], modified: dict[Any, set[str]]
) -> None:
    columns = stored_rows.columns_of(mapper)
    former = {}
    for state, last in skipped.items():
        names = (columns.keys() & modified[state]) - last.written
        values = {name: _former_value(state, name, last) for name in names}
        if known := {name: value for name, value in values.items() if value is not _UNKNOWN}:
            former[state] = known
    selected = {name: columns[name] for known in former.values() for name in sorted(known)}
    for state, row in stored_rows.read(connection, mapper, selected, list(former)).items():
        for name, value in former[state].items():
            if _has_changed(value, row[name]):
                raise _overwrites(state, name)


def _former_value(state: Any, name: str, last: _Reread) -> object:
    """Return the value from which the program may have computed a column's new one."""
    new = state.dict.get(name)
    expression = import_module("sqlalchemy.sql").ClauseElement
    if isinstance(new, expression) or hasattr(new, "__clause_element__"):
        return _UNKNOWN
    history = state.attrs[name].history
    if former := history.deleted or history.unchanged:
        return former[0]
    return last.copies[name][1] if _is_copied(last, name, new) else _UNKNOWN


def _has_changed(former: object, stored: object) -> bool:
    if stored_rows.is_same(former, stored_rows.in_form_of(former, stored)):
        return False
    # An object without `__eq__` differs even from its copy, so the comparison says nothing.
    return stored_rows.is_same(stored, deepcopy(stored))


def _overwrites(state: Any, name: str) -> Misused:
    kind = state.class_.__name__
    text = (
        f"{kind}.{name} of the row {state.identity} has changed since the session read it, and the"
        f" flush would overwrite that change. The session keeps more than {MAX_KEPT} objects of"
        f" {kind}, so the fence has not reread this one: roll back, and retry. To avoid this, call"
        " session.refresh() for the object after the fence"
    )
    return Misused(text, reason="stale")
