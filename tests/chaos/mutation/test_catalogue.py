"""Every mutation still fits the product and the simulation."""

import builtins
import dis
import re
from collections import deque
from pathlib import Path

import pytest

import raftcoord
from chaos.mutation import record
from chaos.mutation.catalogue import MUTATIONS
from chaos.mutation.patching import CannotPatch, compile_patch, nested_code
from chaos.simulation.faults import FAULTS
from chaos.workloads import Workload, workload


@pytest.fixture(scope="module")
def attributes() -> set[str]:
    """Return the attribute names that occur in the product."""
    source = "".join(file.read_text() for file in Path(raftcoord.__file__).parent.rglob("*.py"))
    return set(re.findall(r'(?:[."]|def )(\w+)', source)).union(*map(dir, (dict, deque, set)))


@pytest.mark.parametrize("name", MUTATIONS)
def test_patch_applies_and_uses_only_existing_names(name: str, attributes: set[str]) -> None:
    """A patch with an outdated name would crash, and count as caught without testing any check."""
    steps = [
        (function, step)
        for function, outer in compile_patch(MUTATIONS[name].patch).items()
        for code in nested_code(outer)
        for step in dis.get_instructions(code)
    ]
    assigned = {step.argval for _, step in steps if step.opname == "STORE_ATTR"}
    for function, step in steps:
        if step.opname == "LOAD_GLOBAL":
            assert step.argval in function.__globals__ or hasattr(builtins, step.argval)
        elif step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            assert step.argval in attributes or step.argval in assigned


@pytest.mark.parametrize(
    "patch",
    [
        "@@ consensus.rules.elections:grants_vote\n-    no such line\n",
        "@@ consensus.rules.elections:no_such_function\n-    pass\n",
    ],
)
def test_outdated_patch_is_rejected(patch: str) -> None:
    with pytest.raises(CannotPatch):
        compile_patch(patch)


def test_profiles_use_existing_faults_and_workloads() -> None:
    for mutation in MUTATIONS.values():
        assert set(mutation.profile.faults) <= set(FAULTS), mutation.name
        assert all(issubclass(workload(name), Workload) for name in mutation.profile.workloads)


def test_record_matches_the_catalogue() -> None:
    assert record.load().keys() == MUTATIONS.keys(), "run: chaos mutate --record --only NAME"
