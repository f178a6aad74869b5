"""The blocking functions run coroutines, but depend on no event loop."""

import sys

import pytest

from raftcoord.contrib import sql
from tests.contrib.sql.programs import MAIL, apply, effects

pytestmark = pytest.mark.usefixtures("tables")


@pytest.mark.parametrize("variant", ["", "session", "django"])
def test_no_event_loop_can_adopt_a_block(database, raftcoord_client, variant):
    """Under gevent, another greenlet's loop would close the adopted generators when it ends."""
    db, adopted, hooks = database.connect(variant), [], sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(firstiter=adopted.append)
    try:
        apply(db, during=lambda: sql.send(db, MAIL))
        if database.kind != "sqlite":
            with sql.transaction(raftcoord_client, {"db": db}):
                sql.fence(db, name="stock", token=1)
        sql.recover(raftcoord_client, db)
        assert sys.get_asyncgen_hooks().firstiter == adopted.append
    finally:
        sys.set_asyncgen_hooks(*hooks)
    assert (adopted, effects(database)) == ([], ["do"])
