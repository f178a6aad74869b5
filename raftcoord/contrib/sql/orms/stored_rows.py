"""Reads the rows of SQLAlchemy's objects, and compares values, without changing the objects."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from typing import Any, Final
from uuid import UUID

BATCH_SIZE: Final = 200
"""Rows for each query."""


def columns_of(mapper: Any) -> dict[str, Any]:
    """Return the columns that may be replaced, by the names of their attributes.

    A version counter keeps its value, so that a flush still reports the conflict.
    """
    fixed = {*mapper.primary_key, mapper.version_id_col}
    return {
        attribute.key: attribute.columns[0]
        for attribute in mapper.column_attrs
        if mapper.persist_selectable.c.contains_column(attribute.columns[0])
        and fixed.isdisjoint(attribute.columns)
    }


def read(
    connection: Any, mapper: Any, columns: dict[str, Any], states: list[Any]
) -> dict[Any, dict[str, Any]]:
    """Return the stored values, by attribute, for each of the states that still has a row."""
    found = {}
    for start in range(0, len(states), BATCH_SIZE):
        batch = {state.identity: state for state in states[start : start + BATCH_SIZE]}
        rows = _read_batch(connection, mapper, list(columns.values()), list(batch))
        for identity in batch.keys() & rows.keys():
            found[batch[identity]] = dict(zip(columns, rows[identity], strict=True))
    return found


def _read_batch(
    connection: Any, mapper: Any, columns: list[Any], identities: list[tuple[Any, ...]]
) -> dict[tuple[Any, ...], Sequence[Any]]:
    """Return the values of some columns for each of the identities that still has a row."""
    sqlalchemy = import_module("sqlalchemy")
    keys = mapper.primary_key
    if len(keys) == 1:
        condition = keys[0].in_([value for (value,) in identities])
    else:  # IN with tuples would not match a NULL, and SQLite would scan the table
        pairs = (zip(keys, identity, strict=True) for identity in identities)
        matches = (sqlalchemy.and_(*(key == value for key, value in each)) for each in pairs)
        condition = sqlalchemy.or_(*matches)
    query = sqlalchemy.select(*keys, *columns).select_from(mapper.persist_selectable)
    # Not through the session, whose hooks and autoflush would run.
    result = connection.execute(query.where(condition))
    rows = {tuple(row[: len(keys)]): row[len(keys) :] for row in result}
    if rows.keys() <= set(identities):
        return rows
    # An identity has the form that the program has assigned, such as "7" for the stored 7.
    if len(identities) == 1:
        return {identities[0]: rows.popitem()[1]}
    for identity in set(identities) - rows.keys():
        rows |= _read_batch(connection, mapper, columns, [identity])
    return rows


def in_form_of(known: Any, stored: Any) -> Any:
    """Return a `Decimal` as a float if the program has assigned one: the two do not mix."""
    return float(stored) if isinstance(known, float) and type(stored) is Decimal else stored


def is_same(known: Any, stored: Any) -> bool:
    """Compare values. The session may still have one in the form that the program has assigned."""
    if isinstance(known, datetime) and isinstance(stored, datetime):
        if known.tzinfo is None or stored.tzinfo is None:
            known = known.replace(tzinfo=stored.tzinfo)
        # By default, MySQL rounds to whole seconds, and MariaDB truncates.
        is_rounded = not stored.microsecond and abs(known - stored) < timedelta(seconds=1)
        return known == stored or is_rounded
    if isinstance(known, str) and isinstance(stored, Enum):
        return known in (stored.name, stored)
    if isinstance(known, str) and isinstance(stored, UUID):
        return known == str(stored)
    try:
        return bool(known == stored)
    except ValueError:  # an array of NumPy
        return False
