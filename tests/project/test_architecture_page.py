"""The modules and functions on the path of one lock in docs/internals/architecture.md exist."""

import re

from tests.project.runner import ROOT


def test_path_of_one_lock_names_existing_code() -> None:
    page = (ROOT / "docs/internals/architecture.md").read_text()
    path = page.split("## Path of one lock")[1].split("\n## ")[0]
    files = list((ROOT / "raftcoord").rglob("*.py"))
    modules = {".".join(file.relative_to(ROOT).with_suffix("").parts[2:]) for file in files}
    source = "".join(file.read_text(encoding="utf-8") for file in files)
    defined = set(re.findall(r"(?:class|def) (\w+)", source))
    names = set(re.findall(r"(?<!### )`([\w.]+)`", path))
    assert names & modules
    assert [name for name in names - modules if not defined.issuperset(name.split("."))] == []
