"""What a `Poller` accepts: its arguments, its functions and their keys."""

import enum
import uuid
from decimal import Decimal

import pytest

from raftcoord import Poller
from raftcoord.client import Malformed, Round
from raftcoord.client.pollers.rounds import MAX_FENCE_NAME, by_text, listed

ID = uuid.UUID(int=7)


class Plan(enum.IntEnum):
    FREE = 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"pause": 61}, "check what is due"),
        ({"pause": -1}, "pause"),
        ({"pause": 1, "refresh": 0}, "refresh"),
        ({"pause": 1, "timeout": 0}, "timeout"),
        ({"pause": 1, "db": "default"}, r"sql\.Database"),
        ({"pause": 1, "around": 3}, "around"),
    ],
)
def test_wrong_option_is_refused_by_name(options, message):
    with pytest.raises(Malformed, match=message):
        Poller("tenants", **options)


def test_function_that_expects_a_connection_needs_db():
    pollers = Poller("tenants", pause=1)
    with pytest.raises(TypeError, match="has no db="):
        pollers.keys(lambda db: [])
    with pytest.raises(TypeError, match="has no db="):
        pollers.poll(lambda tenant, db: None)


def test_second_function_does_not_replace_the_first():
    pollers = Poller("tenants", pause=1)
    assert pollers.poll(print) is print
    with pytest.raises(Malformed, match="already has a poll function"):
        pollers.poll(repr)


def test_generator_is_no_poll_function():
    def poll(tenant):
        yield

    with pytest.raises(TypeError, match="generator"):
        Poller("tenants", pause=1).poll(poll)


def test_work_refuses_what_it_cannot_run_before_it_joins(cluster):
    async def poll(tenant):
        pass

    pollers = Poller("tenants", pause=1)
    with cluster.client() as client:
        with pytest.raises(Malformed, match="has no poll function"):
            pollers.work(client)
        pollers.poll(poll)
        with pytest.raises(TypeError, match="needs an AsyncClient"):
            pollers.work(client)
        assert not client.ring("tenants").members()


def test_keys_are_placed_by_their_text_and_duplicates_count_once():
    keys = by_text(["acme", "acme", 7, "7", ID, Plan.FREE, "Müller & Söhne/1", -2])
    assert list(keys) == ["acme", "7", str(ID), "1", "Müller & Söhne/1", "-2"]
    assert by_text([7, ID, 7]) == {"7": 7, str(ID): ID}


@pytest.mark.parametrize("key", [None, True, 1.0, b"acme", ("acme",), Decimal(1), {"id": 1}])
def test_other_key_is_refused_by_name(key):
    with pytest.raises(TypeError, match=f"the {type(key).__name__} .*text, integers or UUIDs"):
        by_text([1, key])


@pytest.mark.parametrize("found", [None, "acme", b"acme", 3])
def test_single_key_is_no_list(found):
    with pytest.raises(TypeError, match=f"must return a list .* not {type(found).__name__}"):
        listed(found)


def test_each_key_has_a_fence_name_that_databases_accept():
    pairs = [("a", "b/c"), ("a/b", "c"), ("a", "b%2Fc"), ("a", "\0"), ("a", "é" * 200), ("a", "")]
    names = {Round(ring, 0, 1, key=key, text=key)._fence_name() for ring, key in pairs}
    assert len(names) == len(pairs)
    assert all(name.isprintable() and len(name.encode()) <= MAX_FENCE_NAME for name in names)
