"""The client's exceptions and log records."""

import ast
import logging
import re
from importlib import import_module
from itertools import pairwise

import pytest

import raftcoord.client
from raftcoord import errors
from raftcoord.client import Client, LockTimeout, RaftcoordError, Unauthenticated
from raftcoord.client.runtime.logs import LOGGERS
from raftcoord.local.data.layout import free_port
from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

NAME = "a\u202e\u2028b"
ESCAPED = "a\\u202e\\u2028b"
(TREE,) = re.findall(
    r"^    RaftcoordError\n(?:    .*\n)+", (ROOT / "docs/guides/errors.md").read_text(), re.M
)


def manual() -> str:
    """Return the pages of the manual, and the docstrings of the clients' public classes."""
    pages = set((ROOT / "docs").rglob("*.md")) - {ROOT / "docs/reference/errors.md"}  # lists all
    # The Python reference also has other packages' docstrings; its outline has the written part.
    pages -= set(ROOT.glob("docs/reference/python/*.md"))
    pages.add(ROOT / "tests/project/reference_pages/python_outline.md")
    texts = [page.read_text().replace(TREE, "") for page in pages]  # it has its own test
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


def test_tree_of_exceptions_shows_the_real_bases_and_imports() -> None:
    rows = [(len(indent) // 4, name) for indent, name in re.findall(r"^( +)(\w+)", TREE, re.M)]
    ancestors: list[type] = [Exception]
    exported = set()
    for (depth, name), (next_depth, _) in pairwise([*rows, (0, "")]):
        is_exported = depth == 1 or next_depth <= depth  # the root, or a leaf
        exception = getattr(raftcoord if is_exported else errors, name)
        assert exception.__bases__ == (ancestors[depth - 1],), name
        ancestors[depth:] = [exception]
        if is_exported:
            exported.add(name)
    capitalized = {name for name in dir(raftcoord) if re.match("[A-Z][a-z]", name)}
    assert capitalized == exported | {
        "AsyncClient",
        "Client",
        "Message",
        "Poller",
        "Saga",
        "StepRefused",
    }


def test_manual_lists_every_logger_of_the_library() -> None:
    packages = ("client", "contrib", "hashring", "simple", "testing")
    files = [file for name in packages for file in (ROOT / "raftcoord" / name).rglob("*.py")]
    used = set(re.findall(r'getLogger\("(.+?)"', "".join(file.read_text() for file in files)))
    section = (ROOT / "docs/reference/client.md").read_text().split("## Loggers")[1].split("##")[0]
    assert set(re.findall(r"`(raftcoord\.\w+)`", section)) == used == set(LOGGERS)


def test_a_message_escapes_a_name_and_the_fields_keep_it(cluster: InspectedCluster) -> None:
    with cluster.client() as one, cluster.client() as other, one.lock(NAME):
        with pytest.raises(LockTimeout) as caught:
            other.lock(NAME, wait=0).acquire()
        assert (ESCAPED in str(caught.value), caught.value.fields["name"]) == (True, NAME)


@pytest.mark.parametrize("logger", ["client", "sagas", "postgres"])
def test_log_records_escape_names(logger: str, caplog: pytest.LogCaptureFixture) -> None:
    logging.getLogger(f"raftcoord.{logger}").warning("%s failed %d times", NAME, 2)
    assert caplog.messages == [f"{ESCAPED} failed 2 times"]


@pytest.mark.usefixtures("patient_connecting")
def test_a_rejection_is_raised_although_another_node_is_down(cluster: InspectedCluster) -> None:
    with cluster.client() as admin:
        admin._core.request("POST", "/v1/access:begin", {"identity": "admin"})
    nodes = f"127.0.0.1:{free_port(1)},{cluster.address}"
    with Client(nodes, retry_timeout=0.3) as client, pytest.raises(Unauthenticated):
        client.lock("a").contenders()
