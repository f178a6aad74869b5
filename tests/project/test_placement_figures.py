"""What the manual says about the placement of keys in rings, and in uhashring."""

import re
from hashlib import md5

import pytest

from raftcoord.hashring import ALGORITHMS, HashRing, owned, points
from raftcoord.testing import MemoryCluster
from tests.project.reader import DOCS

SIZES = (20, 100)
PAGE = (DOCS / "reference/rings.md").read_text()
ROWS = re.findall(r"^\| `(\w+)` \| (\d+) \| `(\S+)` \| (.*) \|$", PAGE, re.M)


def excess(ring: HashRing) -> float:
    """Return the fraction by which the largest share of the circle exceeds the smallest."""
    shares = [
        sum(last - first + 1 for first, last in owned(ring, member)) for member in ring.members
    ]
    return max(shares) / min(shares) - 1


def test_table_of_shares_is_found() -> None:
    assert "| names | {} members | {} members |".format(*SIZES) in PAGE
    assert len(ROWS) == PAGE.count("% |\n") > 0


@pytest.mark.parametrize(("algorithm", "virtual_nodes", "first_name", "figures"), ROWS)
def test_shares_are_as_even_as_the_page_says(
    algorithm: str, virtual_nodes: str, first_name: str, figures: str
) -> None:
    names = [first_name.replace("0", str(number)) for number in range(max(SIZES))]
    rings = (HashRing(names[:size], int(virtual_nodes), algorithm) for size in SIZES)
    assert " | ".join(f"{excess(ring):.0%}" for ring in rings) == figures


def test_names_that_end_with_a_digit_share_points() -> None:
    assert points("worker-1", 128)[10] == points("worker-11", 128)[0]
    assert not set(points("worker-1-", 1024)) & set(points("worker-11-", 1024))


def position(key: str) -> int:
    """Return a key's position by the page's formula."""
    return int.from_bytes(md5(key.encode()).digest(), "big")


def test_formulas_for_partitions_agree_with_the_client() -> None:
    keys = [f"üser:{number}" for number in range(200)]
    names = sorted(["acme", "globex", "initech"], key=position)
    assert f"partition {position('user:42') * 1024 >> 128} of 1,024" in PAGE
    with MemoryCluster() as cluster, cluster.client() as client:
        numbered = client.ring("numbered")
        numbered.configure(partitions=1000)
        named = client.ring("named")
        named.configure(partitions=names)
        for member in "abc":
            named.join(member)
        owner_of = {each["partitions"][0]: member for member, each in named.members().items()}
        for key in keys + names:
            assert numbered.partition(key) == position(key) * 1000 >> 128
            name = next((name for name in names if position(name) >= position(key)), names[0])
            assert named.get(key) == owner_of[name]


def test_placement_of_uhashring_can_be_kept() -> None:
    # The owners of the keys "0" to "39" in uhashring 2.4, with the nodes a, b and c.
    default = "cacaababcbacbacccbcabcaaaccababcacacabbb"
    ketama = "babccccabacbabbccabbcabcccbaabbaaaabacab"

    def owners(ring: HashRing) -> str:
        return "".join(ring.lookup(str(key))[0][0] for key in range(40))

    assert owners(HashRing(["a", "b", "c"])) != default
    assert owners(HashRing(["a-", "b-", "c-"], virtual_nodes=160)) == default
    assert owners(HashRing(["a", "b", "c"], algorithm="ketama")) == ketama


@pytest.mark.parametrize("size", [25, 100])
def test_ketama_rounds_down_where_uhashring_has_160_points(size: int) -> None:
    weights = dict.fromkeys(map(str, range(size)), 1.0)
    assert set(ALGORITHMS["ketama"].counts(weights, 160).values()) == {156}
