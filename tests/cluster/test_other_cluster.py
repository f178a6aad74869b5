"""Real nodes keep out a node whose data belongs to another cluster of the same name."""

import shutil

import pytest

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES
from tests.released import FIRST, LATEST, ROOT, V0_4_0, V0_5_0, released_build

REFUSAL = "different clusters of the same name"


def build_of(release):
    return ROOT if release is None else released_build(release)


def acquire(nodes, name, owner, lock="payroll"):
    return nodes.ask(name, f"/v1/locks/{lock}/acquire", {"owner": owner, "ttl": 600})[0]


def refuses(nodes, name):
    try:
        problems = nodes.ask(name, "/v1/cluster")[1]["problems"]
    except OSError:
        return False
    return any(REFUSAL in text for text in problems)


def wait_for_origin(nodes):
    """Wait for the origin, which the leader appends only after it has applied the new level."""
    wait_for(lambda: all(nodes.status(name)["origin"] for name in NAMES), "each node's origin")


@pytest.mark.parametrize(
    ("wrote", "runs"),
    [
        (None, None),
        *(
            pytest.param(*builds, marks=pytest.mark.slow)
            for builds in [(LATEST, LATEST), (V0_5_0, None), (V0_4_0, None), (FIRST, None)]
        ),
    ],
    ids=[
        "current",
        "data-and-build-of-the-latest-release",
        "data-of-0.5.0",
        "data-of-0.4.0",
        "data-without-first-command",
    ],
)
def test_host_of_the_former_cluster_is_refused(nodes, wrote, runs):
    nodes.start(*NAMES, flags=("--init",), build=build_of(wrote))
    nodes.ready(*NAMES)
    for number in range(10):  # the former log is the longest
        assert acquire(nodes, "n3", "former", f"lock-{number}") == 200
    nodes.stop(*NAMES)
    for name in ("n1", "n2"):
        shutil.rmtree(nodes.folder / f"data-{name}")
    nodes.start("n1", "n2", flags=("--init",))
    nodes.ready("n1", "n2")
    assert acquire(nodes, "n1", "first") == 200

    nodes.start("n3", build=build_of(runs))
    wait_for(lambda: all(refuses(nodes, name) for name in NAMES), "the refusal in health")
    assert [acquire(nodes, name, "second") for name in ("n1", "n2")] == [409, 409]
    assert nodes.status("n3")["leader"] is None
    logs = dict(nodes.running)
    nodes.stop("n3")

    shutil.rmtree(nodes.folder / "data-n3")
    nodes.start("n3", flags=("--join",))
    nodes.ready("n3")
    assert acquire(nodes, "n3", "second") == 409
    nodes.close()
    assert all(REFUSAL in logs[name].ended()[1] for name in NAMES)


@pytest.mark.slow
def test_late_third_node_is_accepted_and_stays_a_member(nodes):
    nodes.start("n1", "n2", flags=("--init",))
    nodes.ready("n1", "n2")
    assert acquire(nodes, "n1", "first") == 200
    for flags in (("--init",), ()):
        nodes.start("n3", flags=flags)
        nodes.ready("n3")
        assert acquire(nodes, "n3", "second") == 409
        nodes.stop("n3")


@pytest.mark.slow
@pytest.mark.parametrize("release", [FIRST, V0_4_0], ids=lambda release: release.commit)
def test_upgraded_clusters_with_one_name_and_secret_refuse_each_other(nodes, release):
    for folder in ("staging", "production"):
        nodes.start(*NAMES, flags=("--init",), build=released_build(release))
        nodes.ready(*NAMES)
        assert acquire(nodes, "n1", folder) == 200
        nodes.stop(*NAMES)
        shutil.copytree(nodes.folder / "data-n3", nodes.folder / f"{folder}-lagging")
        nodes.start(*NAMES)
        nodes.ready(*NAMES)
        wait_for_origin(nodes)
        # The commit index has no sync of its own: these entries take it to each node's disk.
        for number in range(3):
            assert acquire(nodes, NAMES[number], folder, f"lock-{number}") == 200
        nodes.stop(*NAMES)
        (nodes.folder / "data-n3").rename(nodes.folder / folder)
        if folder == "staging":
            for name in ("n1", "n2"):
                shutil.rmtree(nodes.folder / f"data-{name}")

    (nodes.folder / "staging").rename(nodes.folder / "data-n3")
    nodes.start(*NAMES)
    nodes.ready("n1", "n2")
    wait_for(lambda: all(refuses(nodes, name) for name in NAMES), "the refusal in health")

    nodes.stop("n3")
    shutil.rmtree(nodes.folder / "data-n3")
    (nodes.folder / "production-lagging").rename(nodes.folder / "data-n3")
    nodes.start("n3")
    nodes.ready("n3")
    assert nodes.ask("n3", "/v1/locks/payroll")[1]["holders"][0]["owner"] == "production"
