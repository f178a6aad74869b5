"""The library's tables. Times are seconds since 1970.

They are WITHOUT ROWID, so that an insert does not replace the user's `last_insert_rowid()`.
"""

from typing import Final

_COLUMNS: Final = {
    "raftcoord_fences": (
        "kind text, name text, token integer not null, uses integer not null, at real not null,"
        " primary key (kind, name)"
    ),
    "raftcoord_steps": (
        "id text, participant text, cluster text not null, transaction_id integer not null,"
        " state text not null, result text not null, unfinished integer not null,"
        " at real not null, primary key (id, participant)"
    ),
    "raftcoord_outbox": (
        "id text primary key, name text, place integer not null, kind text not null,"
        " arguments text not null, error text, transaction_id integer, began real,"
        " at real not null, due real not null"
    ),
    "raftcoord_order_names": "name text primary key, place integer not null, at real not null",
    "raftcoord_runs": (
        "id text primary key, origin text not null, digest text not null, uid text,"
        " state text not null, place integer not null, step text not null, reason text not null,"
        " error text not null, later_error text not null, signals text not null,"
        " results text not null, deadline real,"
        " began real not null, at real not null, checked real not null, ended real, lost real"
    ),
}
_INDEXES: Final = (
    "raftcoord_steps_at on raftcoord_steps (cluster, at)",
    "raftcoord_outbox_due on raftcoord_outbox (due)",
    "raftcoord_outbox_place on raftcoord_outbox (name, place)",
    "raftcoord_outbox_rejected on raftcoord_outbox (at) where error is not null",
    "raftcoord_order_names_at on raftcoord_order_names (at)",
    "raftcoord_runs_ended on raftcoord_runs (ended, checked)",
    "raftcoord_runs_lost on raftcoord_runs (lost) where lost is not null",
)

STATEMENTS: Final = (
    *(
        f"create table if not exists {name} ({columns}) without rowid"
        for name, columns in _COLUMNS.items()
    ),
    *(f"create index if not exists {index}" for index in _INDEXES),
)
