"""Commands name the version of a node that is too old for them."""

from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from tests.cli.helpers import run
from tests.released import FIRST, V0_7_0, V0_8_0, released_node


@pytest.fixture
def node(request: pytest.FixtureRequest) -> Iterator[list[str]]:
    """Run a node of a release, and provide its address and its version."""
    with released_node(request.param) as started:
        yield started


@pytest.mark.slow
@pytest.mark.parametrize("node", [FIRST, V0_7_0], ids=["first", "0.7.0"], indirect=True)
def test_unsupported_node_is_named_with_its_version(node: list[str]) -> None:
    address, version = node
    named = f"runs version {version}, but this command needs 0.8.0 or later"
    assert named in run("status", "--nodes", address)
    for words in ["cluster", "show"], ["cluster", "can-stop"], ["workers"], ["tx", "ls"]:
        assert named in run(*words, "--nodes", address, code=1)
    for words in ["budget"], ["key", "get", "k"]:
        CliRunner().invoke(main, [*words, "--nodes", address], catch_exceptions=False)


@pytest.mark.slow
@pytest.mark.parametrize("node", [V0_8_0], ids=["0.8.0"], indirect=True)
def test_node_of_the_previous_release_is_supported(node: list[str]) -> None:
    address, _ = node
    for words in "status", "cluster show", "workers", "budget", "tx ls", "access credentials":
        assert "runs version" not in run(*words.split(), "--nodes", address)
    assert "! n1" not in run("cluster", "can-stop", "--nodes", address, code=1)
