"""Each command imports only what it needs: imports take most of its run time."""

import pkgutil
import subprocess
import sys

import click
import pytest

import raftcoord.local
from raftcoord.cli import COMMANDS, main
from raftcoord.cli.keys import exporting, formats, importing, lookups
from raftcoord.testing import MemoryCluster
from tests.project.runner import ROOT

PROGRAM = """
import sys
from raftcoord.cli import main
try:
    main(standalone_mode=False)
finally:  # `lock run` exits
    print(*sys.modules)
"""
COLLECTED = """
import gc
from raftcoord.cli import main
try:
    main(standalone_mode=False)
finally:
    assert gc.isenabled()
    print(*(each.__module__ for each in gc.get_objects() if isinstance(each, type)))
"""


def imported_by(*words: str, program: str = PROGRAM) -> set[str]:
    """Run a command in a new process and return the names of modules that the program prints."""
    command = [sys.executable, "-c", program, *words]
    output = subprocess.check_output(command, cwd=ROOT, text=True, timeout=60)
    return set(output.splitlines()[-1].split())


def test_help_imports_no_command() -> None:
    found = {name for name in imported_by("--help") if name.startswith(("raftcoord.", "rich"))}
    assert found == {
        "raftcoord.cli",
        "raftcoord.errors",
        "raftcoord.shared",
        "raftcoord.shared.system",
    }


def test_serve_imports_neither_the_client_nor_other_commands() -> None:
    packages = ("raftcoord.cli.", "raftcoord.client", "rich")
    found = {name for name in imported_by("serve", "--help") if name.startswith(packages)}
    assert found == {"raftcoord.cli.node", "raftcoord.cli.shared", "raftcoord.cli.shared.posix"}


def test_the_local_cluster_loads_no_code_of_the_nodes() -> None:
    modules = pkgutil.walk_packages(raftcoord.local.__path__, "raftcoord.local.")
    names = ", ".join(["sys", "raftcoord.cli.local", *(module.name for module in modules)])
    command = [sys.executable, "-c", f"import {names}; print(*sys.modules)"]
    found = subprocess.check_output(command, cwd=ROOT, text=True, timeout=60).split()
    assert "raftcoord.local.commands.demo" in found
    packages = {name.split(".")[1] for name in found if name.startswith("raftcoord.")}
    assert packages == {"cli", "errors", "local", "shared"}


def test_status_and_the_client_package_import_no_large_library() -> None:
    with MemoryCluster() as cluster:
        found = imported_by("status", "--nodes", cluster.address)
    assert "raftcoord.client" in found
    assert not found & {"aiohttp", "yarl", "rich.console", "raftcoord.server", "raftcoord.commands"}


@pytest.mark.parametrize("line", ["key get a", "lock run a -- true"])
def test_collector_skips_the_imported_classes(line: str) -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        client.keys.put("a", 1)
        found = imported_by("--nodes", cluster.address, *line.split(), program=COLLECTED)
    assert not found & {"aiohttp.client", "raftcoord.client.core"}


def test_table_imports_rich_only_for_other_text_than_ascii() -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        client.keys.put("a", "plain")
        client.keys.put("b", "漢字")
        assert "rich" not in imported_by("--nodes", cluster.address, "key", "ls", "a")
        assert "rich.cells" in imported_by("--nodes", cluster.address, "key", "ls", "b")


@pytest.mark.parametrize("line", ["key get a", "lock run a -- true"])
def test_short_commands_import_only_the_client(line: str) -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        client.keys.put("a", 1)
        found = imported_by("--nodes", cluster.address, *line.split())
    packages = {name.split(".")[1] for name in found if name.startswith("raftcoord.")}
    assert packages - {"local"} == {"cli", "client", "errors", "hashring", "shared"}
    assert not found & {"aiohttp.web", "rich", "tomllib"}


def test_help_lists_each_command_with_its_own_summary() -> None:
    for name, (_, summary) in COMMANDS.items():
        command = main.get_command(click.Context(main), name)
        assert command is not None
        assert command.get_short_help_str(100) == summary


def test_other_key_commands_do_not_import_the_work_of_export_and_import() -> None:
    modules = (exporting, formats, importing, lookups)
    assert not imported_by("key", "get", "--help") & {module.__name__ for module in modules}
