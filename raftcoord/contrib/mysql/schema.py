"""The library's tables, in the connection's database.

Texts are binary UTF-8: the default collations equate `resume` with `Résumé`, and even `utf8mb4_bin`
ignores trailing spaces. Times are seconds since 1970, by the server's clock.
"""

from typing import Final

from raftcoord.contrib.sql.operations.portable import MAX_KEY_BYTES

_KEY: Final = f"varbinary({MAX_KEY_BYTES}) not null"
_ORDER: Final = "varbinary(1024)"
"""The name of an order, or the key of a run. Its 256 bytes triple when they are escaped."""

_COLUMNS: Final = {
    "raftcoord_fences": (
        f"kind varbinary(16) not null, name {_KEY}, token bigint not null, uses bigint not null,"
        " at double not null, primary key (kind, name)"
    ),
    "raftcoord_steps": (
        f"id {_KEY}, participant {_KEY}, cluster {_KEY}, transaction_id bigint not null,"
        " state varbinary(16) not null, result longblob not null, unfinished int not null,"
        " at double not null, primary key (id, participant), index (cluster, at)"
    ),
    "raftcoord_outbox": (
        f"id {_KEY}, name {_ORDER}, place bigint not null, kind varbinary(16) not null,"
        " arguments longblob not null, error mediumblob, transaction_id bigint, began double,"
        " at double not null, due double not null,"
        " primary key (id), index (due), index (name, place), index (error(1))"
    ),
    "raftcoord_order_names": (
        f"name {_ORDER} not null, place bigint not null, at double not null,"
        " primary key (name), index (at)"
    ),
    "raftcoord_branches": (
        f"xid varbinary(64) not null, gid {_KEY}, began double not null, at double not null,"
        " primary key (xid), index (at)"
    ),
    "raftcoord_database": (
        "one int not null, id varbinary(64) not null, flushes bigint not null, primary key (one)"
    ),
}

_RUN_COLUMNS: Final = (
    f"id {_ORDER} not null, origin {_KEY}, digest varbinary(64) not null,"
    f" uid varbinary({MAX_KEY_BYTES}), state varbinary(16) not null, place int not null,"
    " step blob not null, reason longblob not null, error mediumblob not null,"
    " later_error mediumblob not null, signals longblob not null,"
    " results longblob not null, deadline double,"
    " began double not null, at double not null, checked double not null, ended double,"
    " lost double, primary key (id), index (ended, checked), index (lost)"
)


def _creation(name: str, columns: str) -> str:
    # The older row formats limit a key's column to 767 bytes.
    return f"create table if not exists {name} ({columns}) engine = InnoDB row_format = dynamic"


TABLES: Final = {name: _creation(name, columns) for name, columns in _COLUMNS.items()}
"""The statement that creates each table, except that of `RUNS`."""
RUNS: Final = _creation("raftcoord_runs", _RUN_COLUMNS)
"""The table that only sagas with `db=` need. `sql.runs.table` describes the columns."""
STATEMENTS: Final = (*TABLES.values(), RUNS)
