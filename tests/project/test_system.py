"""The decisions about the platform are in one module, which the emulations can steer."""

import re

from tests.project.runner import ROOT

QUESTION = re.compile(
    r"sys\.platform|os\.name\b|os\.uname|platform\.system"
    r"|(has|get)attr\((fcntl|os|resource|select|signal|socket|time),"
)


def test_only_one_module_asks_for_the_platform() -> None:
    files = [
        file for package in ("raftcoord", "cluster") for file in (ROOT / package).rglob("*.py")
    ]
    asking = [file for file in files if QUESTION.search(file.read_text(encoding="utf-8"))]
    assert asking == [ROOT / "raftcoord/shared/system.py"]
