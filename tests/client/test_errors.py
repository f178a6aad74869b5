"""The client's exceptions and log records."""

import ast
import logging
import re
from importlib import import_module

import pytest

import raftcoord.client
from cluster.harness.waiting import wait_for
from raftcoord.client import Client, LockTimeout, RaftcoordError, Unauthenticated
from raftcoord.local.data.layout import free_port
from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

NAME = "a\u202e\u2028b"
ESCAPED = "a\\u202e\\u2028b"


def manual() -> str:
    """Return the pages of the manual, and the docstrings of the clients' public classes."""
    pages = set((ROOT / "docs").rglob("*.md")) - {ROOT / "docs/reference/errors.md"}  # lists all
    # The Python reference also has other packages' docstrings; its outline has the written part.
    pages -= set(ROOT.glob("docs/reference/python/*.md"))
    pages.add(ROOT / "tests/project/reference_pages/python_outline.md")
    texts = [page.read_text() for page in pages]
    for package in ("sync", "aio"):
        for file in (ROOT / "raftcoord" / "client" / package).glob("*.py"):
            nodes = ast.walk(ast.parse(file.read_text()))
            kinds = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef
            texts += [ast.get_docstring(node) or "" for node in nodes if isinstance(node, kinds)]
    return "\n".join(texts)


def test_every_exception_in_the_manual_can_be_imported_from_the_client() -> None:
    exceptions = {
        name
        for module in ("raftcoord.errors", "raftcoord.client.errors")
        for name, value in vars(import_module(module)).items()
        if isinstance(value, type) and issubclass(value, RaftcoordError)
    }
    # A single word may also start a sentence, so it counts only as code or in a list of errors.
    pattern = r"\b(?:[A-Z][a-z]+){2,}\b|(?<=`)[A-Z][a-z]+(?=`)|(?<=  )[A-Z][a-z]+(?=[:,])"
    named = exceptions & set(re.findall(pattern, manual()))
    assert {"LockLost", "Forbidden", "Forgotten"} <= named
    assert named - set(raftcoord.client.__all__) == set()


def test_a_message_escapes_a_name_and_the_fields_keep_it(cluster: InspectedCluster) -> None:
    with cluster.client() as one, cluster.client() as other, one.lock(NAME):
        with pytest.raises(LockTimeout) as caught:
            other.lock(NAME, wait=0).acquire()
        assert (ESCAPED in str(caught.value), caught.value.fields["name"]) == (True, NAME)


@pytest.mark.parametrize("logger", ["client", "sagas", "postgres"])
def test_log_records_escape_names(logger: str, caplog: pytest.LogCaptureFixture) -> None:
    logging.getLogger(f"raftcoord.{logger}").warning("%s failed %d times", NAME, 2)
    assert caplog.messages == [f"{ESCAPED} failed 2 times"]


def test_a_rejection_is_raised_although_another_node_is_down(cluster: InspectedCluster) -> None:
    with cluster.client() as admin:
        admin._core.request("POST", "/v1/access:begin", {"identity": "admin"})
    nodes = f"127.0.0.1:{free_port(1)},{cluster.address}"

    def is_rejected() -> bool:  # a busy node may not respond within the timeout
        with Client(nodes, retry_timeout=0.3) as client, pytest.raises(RaftcoordError) as caught:
            client.lock("a").contenders()
        return caught.type is Unauthenticated

    wait_for(is_rejected, "the rejection is raised")
