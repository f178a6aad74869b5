"""Mutated code uses only names that exist.

A replacement with an outdated name would crash, and count as caught without testing any judge.
"""

import builtins
import dis
import re
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from types import CodeType

import raftcoord
from chaos.mutation import patching
from chaos.mutation.catalogue import MUTATIONS


def instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from instructions(constant)


def test_mutated_code_uses_only_existing_names() -> None:
    source = "".join(file.read_text() for file in Path(raftcoord.__file__).parent.rglob("*.py"))
    attributes = set(re.findall(r'(?:[."]|def )(\w+)', source)).union(*map(dir, (dict, deque, set)))
    unknown = []
    for mutation in MUTATIONS.values():
        codes, _ = patching._prepared(mutation.changes)
        steps = [(function, step) for function, code in codes for step in instructions(code)]
        assigned = {step.argval for _, step in steps if step.opname == "STORE_ATTR"}
        for function, step in steps:
            name = step.argval
            if step.opname == "LOAD_GLOBAL":
                exists = name in function.__globals__ or hasattr(builtins, name)
            elif step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
                exists = name in attributes or name in assigned
            else:
                continue
            if not exists:
                unknown.append((mutation.name, name))
    assert not unknown, str(unknown)
