"""Every console text exists in both languages and is used."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from raftcoord.consensus.raft.retention import DiskUse
from raftcoord.consensus.settings import MemberAddress
from raftcoord.consensus.status import PeerStatus
from raftcoord.machine.events import SHOWN
from raftcoord.machine.machine import Machine
from raftcoord.machine.store.alarms import Alarm
from raftcoord.server.connections.admission import Admission
from raftcoord.server.console import FILES
from raftcoord.server.operations import line_writer
from raftcoord.server.operations.health import problems
from raftcoord.server.operations.shares import FullShare
from raftcoord.testing.node import LocalNode
from tests.server.handling.test_credential_lifetimes import every_credential_problem
from tests.server.harness import served
from tests.server.operations.test_capacity import every_memory_problem
from tests.server.operations.test_expiry import every_certificate_problem
from tests.server.operations.test_health import every_state_problem
from tests.server.operations.test_members import member, status
from tests.server.operations.test_memory_limit import checked

LANGUAGES = ("en", "zh")
SCRIPTS = {
    name: file.data.decode()
    for name, file in FILES.items()
    if name.endswith(".js") and name.removesuffix(".js") not in LANGUAGES
}


def texts(language: str) -> dict[str, str]:
    """Parse a language file, which is JSON after `export default`, rejecting duplicate keys."""
    source = FILES[f"{language}.js"].data.decode()
    found = json.loads(source.removeprefix("export default").strip().removesuffix(";"))
    assert len(re.findall(r'^  "', source, re.M)) == len(found)
    return found


def placeholders(text: str) -> set[str]:
    """Return the placeholder names in a text."""
    return {place.partition("|")[0] for place in re.findall(r"{([^}]+)}", text)}


def test_both_languages_have_the_same_texts_with_the_same_values() -> None:
    english, chinese = map(texts, LANGUAGES)
    assert english.keys() == chinese.keys()
    for key, text in english.items():
        assert text, key
        assert placeholders(text) == placeholders(chinese[key]), key


def test_no_text_is_missing_and_none_is_left_over() -> None:
    known = texts("en")
    source = "\n".join(SCRIPTS.values())
    used = set(re.findall(r'\b(?:t|say|has)\(\s*"([^"]+)"', source))
    assert used <= known.keys()
    # Other keys are computed: `state.${state}`, and names of sections and actions.
    begun = tuple(re.findall(r"`([\w-]+\.)\$\{", source))
    ended = tuple(re.findall(r"\$\{what\}(-\w+)`", source))
    for key in known.keys() - used:
        assert key.startswith(begun) or key.endswith(ended) or f'"{key}"' in source, key


@pytest.mark.parametrize("language", LANGUAGES)
def test_every_visible_event_has_a_text(language: str) -> None:
    expected = {f"event.{kind}" for kind, shown in SHOWN.items() if shown is not None}
    assert {key for key in texts(language) if key.startswith("event.")} == expected


def test_every_health_message_has_a_translation(tmp_path: Path) -> None:
    """The node reports problems in English; `health.js` recognizes them by pattern."""
    patterns = dict(re.findall(r'\[\s*"([\w-]+)",\s*/\^(.+)\$/', SCRIPTS["pages/health.js"]))
    assert {f"wrong.{key}" for key in patterns} == {
        key for key in texts("zh") if key.startswith("wrong.")
    }
    found = set()
    others = asyncio.run(every_state_problem()) + every_certificate_problem(tmp_path)
    others += asyncio.run(every_memory_problem()) + asyncio.run(every_process_problem())
    others += asyncio.run(every_credential_problem())
    for problem in every_problem() + every_disk_problem() + others:
        matching = [key for key, pattern in patterns.items() if re.fullmatch(pattern, problem)]
        assert matching, problem
        found.add(matching[0])
    assert found == patterns.keys()


def every_disk_problem() -> list[str]:
    """Return each message about a node's disk, and about members that are behind."""
    peers = {cause: member(behind=cause) for cause in ("slow", "memory", "disk")}
    low = status(disk=DiskUse(0, 1, 1), peers=peers)
    return problems(low, []) + problems(status(disk_hangs=True), [])


async def every_process_problem() -> list[str]:
    """Return each message about a node's logs and limits."""
    async with served() as server:
        memory = checked(server, limit=512, budget=1_024, used=500)
        found = memory.problems() + memory.warnings() + Admission(0, "n1").problems()
    found.append(FullShare("shop", "limits.max_lock_waiters").describe("n1"))
    return found + [
        text.format(name=name, node="n1", error="Broken pipe")
        for name in ("log", "audit log")
        for text in (line_writer.BLOCKED, line_writer.FAILING)
    ]


def every_problem() -> list[str]:
    """Return at least one message of each kind about the nodes."""
    well = LocalNode(Machine()).status()
    peers = {
        "n2": PeerStatus(False, True, "a:1", "a:2", lag=5_000, full=True, level=well.known - 1),
        "n3": PeerStatus(True, True, "a:3", "a:4", answers=False),
    }
    configured = {"n2": MemberAddress("b:1", "a:2")}
    ill = replace(well, leader="n2", peers=peers, level=well.known - 1, configured=configured)
    cut_off = replace(ill, leader=None, own=None)
    electing = replace(well, leader=None, peers={})
    states = (ill, replace(ill, ready=False), electing, cut_off)
    bug = Alarm(7, "lock.acquire", "KeyError")
    return [problem for state in states for problem in problems(state, [bug])]
