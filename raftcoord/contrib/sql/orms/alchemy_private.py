"""The private names of SQLAlchemy that this package uses.

An upper limit on its version would bind every application. But a missing name must never count as
an empty value: a step would then commit without its session's changes. So each function here raises
Misused if its name is missing, and `check` tests those that are needed only after a commit or
an error.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import Any, Final, Literal

from raftcoord.client import Misused

TESTED: Final = "SQLAlchemy>=2.0.38,<2.2"
_ENDINGS: Final = {"commit": "_commit_impl", "rollback": "_rollback_impl"}
"""The methods of `Connection` that end the driver's transaction."""
_SAVEPOINTS: Final = {"set": "_savepoint_impl", "release": "_release_savepoint_impl"}
"""The methods of `Connection` that send the statements of a savepoint."""


def _private(owner: object, name: str) -> Any:
    try:
        return getattr(owner, name)
    except AttributeError:
        version = import_module("sqlalchemy").__version__
        text = (
            f"SQLAlchemy {version} lacks {name}, which raftcoord needs: upgrade raftcoord, or"
            f" install '{TESTED}'"
        )
        raise Misused(text, reason="version") from None


def check(connection: Any) -> None:
    """Raise Misused if a `Connection` or its savepoint lacks a name."""
    for name in ("_dbapi_connection", *_ENDINGS.values(), *_SAVEPOINTS.values()):
        _private(connection, name)
    if (savepoint := connection.get_nested_transaction()) is not None:
        name_of(savepoint)
        enclosing(savepoint)


def connected_sessions() -> list[Any]:
    """Return the sessions of all threads that have acquired a `Connection`, or are bound to one.

    A connection has no reference to its sessions, so each block searches several times. A server
    may have thousands that only wait for the pool, and this loop keeps the work for those small.
    """
    if "sqlalchemy.orm.session" not in sys.modules:
        return []
    # Not the entry of sys.modules, which another thread may still be importing.
    references = _private(import_module("sqlalchemy.orm.session"), "_sessions")
    connection_class = sys.modules["sqlalchemy.engine"].Connection
    found = []
    for reference in references.valuerefs():
        if (session := reference()) is None:
            continue
        transaction = session.get_transaction()
        has_acquired = transaction is not None and _private(transaction, "_connections")
        if has_acquired or isinstance(session.bind, connection_class):
            found.append(session)
    return found


def acquired_by(session: Any) -> set[Any]:
    """Return the `Connection` objects of a session's transaction."""
    transaction = session.get_transaction()
    return set() if transaction is None else {entry[0] for entry in _entries_of(transaction)}


def on_connections(savepoint: Any) -> set[Any]:
    """Return the savepoint that a session's savepoint has set on each of its connections."""
    return {entry[1] for entry in _entries_of(savepoint)}


def _entries_of(transaction: Any) -> list[tuple[Any, ...]]:
    return list(_private(transaction, "_connections").values())


def driver_connection(connection: Any) -> object:
    """Return the driver's connection behind a `Connection`, or None if it has none now."""
    # The public attribute `connection` would reconnect another thread's invalidated connection.
    pooled = _private(connection, "_dbapi_connection")
    dbapi = None if pooled is None else pooled.dbapi_connection
    return getattr(dbapi, "driver_connection", dbapi)


def name_of(savepoint: Any) -> str:
    """Return the name in SQL of a connection's savepoint."""
    return str(_private(savepoint, "_savepoint"))


def enclosing(savepoint: Any) -> Any:
    """Return the savepoint around a connection's savepoint, or None."""
    return _private(savepoint, "_previous_nested")


@contextmanager
def omitting(connection: Any, verb: Literal["set", "release"], name: str) -> Iterator[None]:
    """Keep a `Connection` from sending one statement for a savepoint, which the library sends.

    Args:
        name: that savepoint's name in SQL.
    """
    method = _SAVEPOINTS[verb]

    def replacement(*_: object) -> str:
        delattr(connection, method)  # a listener may begin a savepoint of its own
        if verb == "set":  # with the arguments that the replaced methods pass
            connection.dispatch.savepoint(connection, None)
        else:
            connection.dispatch.release_savepoint(connection, name, None)
        return name

    setattr(connection, method, replacement)
    try:
        yield
    finally:
        vars(connection).pop(method, None)


def expire_alone(state: Any, session: Any) -> None:
    """Expire an object as a commit does. `Session.expire` would drop changes of related ones."""
    parents = _private(state, "parents")
    _private(state, "_expire")(state.dict, _private(session.identity_map, "_modified"))
    state.parents = parents  # or a flush would take a child that has been moved for an orphan


def defers(state: Any, name: str) -> bool:
    """Return whether a query's option, such as `load_only`, has deferred an attribute."""
    return name in _private(state, "callables")


def doubt_existence(state: Any, key: str) -> None:
    """Make `Session.get` look for an object's row, but keep its attributes readable.

    A program needs the object's key to ask whether the row still exists, so `Session.expire` would
    break it. After `Session.expunge`, a change of the object would be dropped without an error.

    Args:
        key: an attribute of the primary key, which that query will read.
    """
    _private(state, "expired_attributes").add(key)
    state.expired = True


def check_session(session: Any) -> None:
    """Raise Misused if a session's transaction lacks a name of the next two functions."""
    if (transaction := session.get_transaction()) is not None:
        for name in "_take_snapshot", "_restore_snapshot":
            _private(transaction, name)


def forget_flushes(transaction: Any) -> None:
    """Keep a session's outermost transaction from reverting the objects that it has flushed."""
    _private(transaction, "_take_snapshot")()


def revert_objects(transaction: Any) -> None:
    """Do to the objects what the rollback of a session's transaction does, but send nothing."""
    _private(transaction, "_restore_snapshot")(dirty_only=transaction.nested)


def intercept_ending(connection: Any, handler: Callable[[str, Callable[[], None]], None]) -> None:
    """Call `handler(verb, end)` in place of the next commit or rollback of a `Connection`.

    An event can observe an ending, but can neither omit it nor catch its error.
    """

    def replacement(verb: str) -> None:
        for name in _ENDINGS.values():
            vars(connection).pop(name, None)
        handler(verb, getattr(connection, _ENDINGS[verb]))

    for verb, name in _ENDINGS.items():
        setattr(connection, name, partial(replacement, verb))
