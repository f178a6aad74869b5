"""The reserve above a node's limit."""

import pytest

from raftcoord.server.connections.admission import SPARE
from raftcoord.server.flow.shared_limit import RESERVE_OF_FILES, SharedLimit
from raftcoord.server.process import RESERVED_FILES
from tests.memory import kept_entries


def fill(places: SharedLimit, *identities: str) -> list[int]:
    """Let identities take places in turns until all are rejected, and return their counts."""
    while sum(map(places.take, identities)):
        pass
    return [places.held_by(identity) for identity in identities]


@pytest.mark.parametrize("limit", [1, 2, 5, 1_024])
@pytest.mark.parametrize("first", ["", "a"])
def test_one_identity_gets_the_limit_and_another_still_gets_a_place(first: str, limit: int) -> None:
    places = SharedLimit(limit)
    assert fill(places, first) == [limit]
    assert not places.take("")
    assert places.take("b")


def test_each_further_identity_takes_half_of_what_is_free() -> None:
    places = SharedLimit(64)
    assert [fill(places, name)[0] for name in "abcdefg"] == [64, 8, 4, 2, 1, 1, 0]
    assert (places.used, places.largest_holder()) == (places.capacity, "a")


def test_identities_that_grow_together_leave_room() -> None:
    places = SharedLimit(1_024)
    assert set(fill(places, *"abcdefghi")) == {128}
    assert fill(places, "z") == [64]


def test_reserve_can_be_capped() -> None:
    places = SharedLimit(1_024, max_reserve=8)
    assert [fill(places, name)[0] for name in "ab"] == [1_024, 4]


def test_released_places_leave_no_entries() -> None:
    places = SharedLimit(2)
    for step in (places.take, places.release):
        for identity in "aab":
            step(identity)
    assert (places.used, kept_entries(places)) == (0, 0)


def test_reserves_fit_into_the_reserved_files() -> None:
    """The other half is for 64 handshakes of peers, their links, and about 20 files of the node."""
    spare_connections = tls_handshakes = SPARE
    assert spare_connections + tls_handshakes + 2 * RESERVE_OF_FILES <= RESERVED_FILES // 2
