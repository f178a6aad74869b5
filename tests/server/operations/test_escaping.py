"""Control characters from clients in a node's log and audit log."""

import json
import logging
import sys
from pathlib import Path

import pytest

from raftcoord.commands import AcquireLock, Envelope
from raftcoord.errors import CONTROLS, printable
from raftcoord.machine.machine import Applied
from raftcoord.server.config.logs import configure
from raftcoord.server.operations.audit.file import AuditFile
from raftcoord.server.operations.audit.log import Audit

TEXT = "订单\x7f\x9b\u202e\u2028\u2067\nforged"


def test_an_audit_line_is_printable_and_keeps_its_value(tmp_path: Path) -> None:
    audit = Audit(AuditFile(str(tmp_path / "audit")))
    audit.applied(1, Applied(None, (), Envelope("", 0, 1, 0, "", AcquireLock(TEXT, "me"))))
    audit.file.close()
    (line,) = (tmp_path / "audit").read_text().splitlines()
    assert (line.isprintable(), "订单" in line) == (True, True)
    assert json.loads(line)["resource"] == [f"locks/{TEXT}"]


def test_a_log_record_is_printable(capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    for name in ("", "raftcoord", "aiohttp"):
        monkeypatch.setattr(logging.getLogger(name), "level", logging.getLogger(name).level)
    configure()
    logging.getLogger("raftcoord.test").error("%s", TEXT, exc_info=ValueError(TEXT))
    lines = capsys.readouterr().err.split("\n")
    assert all(line.isprintable() for line in lines)
    assert lines[1] == "  forged"


def test_every_control_character_is_escaped() -> None:
    controls = CONTROLS.findall("".join(map(chr, range(sys.maxunicode + 1))))
    assert [one for one in controls if printable(one) == one] == []
