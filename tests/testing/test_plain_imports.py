"""pytest rewrites the user's assertions, but does not compile raftcoord's modules again."""

from pathlib import Path

from tests.project.runner import ROOT
from tests.testing.user_project import run_pytest

TESTS = """
import sys

def test_rewritten(raftcoord_client):
    ours = {name: one for name, one in sys.modules.items() if name.split(".")[0] == "raftcoord"}
    print("rewritten", sorted(name for name, one in ours.items() if one.__loader__ is __loader__))

def test_explained():
    two = 2
    assert two + 1 == 4
"""


def test_only_the_modules_that_load_the_plugin_are_rewritten(tmp_path: Path) -> None:
    # pytest takes the modules to rewrite from the list of a distribution's files.
    metadata = tmp_path / "site" / "raftcoord-1.dist-info"
    metadata.mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: raftcoord\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[pytest11]\nraftcoord = raftcoord.testing.plugin\n")
    (metadata / "RECORD").write_text("raftcoord/__init__.py,,\n")
    (metadata.parent / "raftcoord").symlink_to(ROOT / "raftcoord")
    (tmp_path / "conftest.py").write_text("import raftcoord.client\n")
    (tmp_path / "test_theirs.py").write_text(TESTS)
    variables = {"PYTHONPATH": str(metadata.parent), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": ""}
    output = run_pytest(tmp_path, "-s", is_installed=False, status=1, **variables)
    modules = ["", ".errors", ".testing", ".testing.plain_imports", ".testing.plugin"]
    assert f"rewritten {['raftcoord' + name for name in modules]}" in output
    assert "assert (2 + 1) == 4" in output
