"""A SQLAlchemy that lacks one of the private names which the library uses is rejected."""

import sys

import pytest
from sqlalchemy import Connection, NestedTransaction
from sqlalchemy.orm import SessionTransaction
from sqlalchemy.orm import session as session_module

from raftcoord.client import Misused
from raftcoord.contrib import sql
from tests.contrib.sql.databases import execute, on
from tests.contrib.sql.programs import DO, count_rows, insert

pytestmark = pytest.mark.usefixtures("tables")
OWNERS = {
    "_dbapi_connection": Connection,
    "_commit_impl": Connection,
    "_rollback_impl": Connection,
    "_savepoint_impl": Connection,
    "_release_savepoint_impl": Connection,
    "_connections": SessionTransaction,
    "_take_snapshot": SessionTransaction,
    "_restore_snapshot": SessionTransaction,
    "_sessions": session_module,
}


def hide(monkeypatch, owner, name):
    """Hide an attribute of a module or of a class's instances from the library alone."""

    def lookup(instance, wanted):
        if wanted == name and sys._getframe(1).f_globals["__name__"].startswith("raftcoord"):
            raise AttributeError(name)
        return object.__getattribute__(instance, wanted)

    if isinstance(owner, type):
        monkeypatch.setattr(owner, "__getattribute__", lookup, raising=False)
    else:
        hiding = type("Module", (type(owner),), {"__getattribute__": lookup})
        monkeypatch.setattr(owner, "__class__", hiding)


@on("mariadb")
@pytest.mark.parametrize("name", OWNERS)
def test_no_block_runs_without_a_private_name(database, raftcoord_client, monkeypatch, name):
    session = database.connect("session")
    hide(monkeypatch, OWNERS[name], name)
    for block in sql.step(session, DO), sql.transaction(raftcoord_client, {"east": session}):
        with pytest.raises(Misused, match=f"lacks {name}") as caught, block:
            pytest.fail("the block has run")
        assert caught.value.fields["reason"] == "version"
        session.commit()
    assert (count_rows(database, "steps"), count_rows(database, "branches")) == (0, 0)
    assert database.server.prepared() == []


@on("mariadb")
@pytest.mark.parametrize("name", ["_savepoint", "_previous_nested"])
def test_no_fence_passes_in_a_savepoint_that_it_could_not_abort(database, monkeypatch, name):
    session = database.connect("session")
    hide(monkeypatch, NestedTransaction, name)
    with pytest.raises(Misused, match=f"lacks {name}"), session.begin_nested():
        execute(session, insert("fenced"))
        sql.fence(session, name="stock", token=1)
    session.commit()
    assert count_rows(database, "fences") == 0
