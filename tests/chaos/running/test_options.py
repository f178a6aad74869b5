"""Invalid options of `chaos run` are rejected before anything is created or started."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.exit_status import UNAVAILABLE, UNREADABLE, USAGE
from chaos.main import main
from tests.chaos.running.runs import CONSENT, schedule

EXTERNAL = f"--cluster http://{{address}} {CONSENT}"
REJECTED = [
    # The options, the exit status, and what the message must name.
    ("--rounds 0", USAGE, "--rounds"),
    ("--rounds many", USAGE, "many"),
    ("--minutes nan", USAGE, "--minutes"),
    ("--rate soon", USAGE, "soon"),
    ("--port 65535", USAGE, "65535"),
    ("--workloads looks", USAGE, "looks"),
    ("--kinds kill-bill", USAGE, "kill-bill"),
    ("--kinds ,", USAGE, "kill-leader"),
    ("--data {folder}", USAGE, "{folder}"),
    ("--report {folder}/no/file", USAGE, "{folder}/no/file"),
    ("--history {folder}/no/file", USAGE, "{folder}/no/file"),
    ("--schedule {schedule} --kinds kill-all", USAGE, "--kinds"),
    ("--schedule {schedule} --rounds 1", USAGE, "--rounds"),
    ("--schedule {schedule} --minutes 1", USAGE, "--minutes"),
    ("--cluster http://{address}", USAGE, CONSENT),
    (CONSENT, USAGE, "--cluster"),
    ("--inject true", USAGE, "--cluster"),
    (f"{EXTERNAL} --kinds kill-leader", USAGE, "kill-leader"),
    (f"{EXTERNAL} --schedule {{schedule}}", UNREADABLE, "{schedule}, line 1"),
    (f"{EXTERNAL} --secure", USAGE, "--secure"),
    (f"{EXTERNAL} --namespaces", USAGE, "--namespaces"),
    (f"{EXTERNAL} --inject true --kinds a/b", USAGE, "a/b"),
    (f"--cluster http://{{address}},https://{{address}} {CONSENT}", USAGE, "https"),
    (f"--cluster ftp://{{address}} {CONSENT}", USAGE, "ftp://"),
    (f"--cluster http://{{address}}/v1 {CONSENT}", USAGE, "/v1"),
]


@pytest.mark.parametrize(("options", "status", "named"), REJECTED)
def test_invalid_options_are_rejected(
    options: str,
    status: int,
    named: str,
    closed_port: int,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    _, file = schedule(tmp_path, "kill-all")
    values = {"folder": tmp_path, "schedule": file, "address": f"127.0.0.1:{closed_port}"}
    try:
        code = main(["run", "--data", str(tmp_path / "run"), *options.format(**values).split()])
    except SystemExit as exited:
        code = exited.code
    assert code == status
    assert named.format(**values) in capsys.readouterr().err.splitlines()[-1]
    assert list(tmp_path.iterdir()) == [Path(file)]


def test_unresponsive_address_is_named(
    closed_port: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"127.0.0.1:{closed_port}"
    assert main(["run", "--data", str(tmp_path), "--cluster", address, CONSENT]) == UNAVAILABLE
    assert address in capsys.readouterr().err
