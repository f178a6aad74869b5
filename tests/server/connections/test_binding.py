"""A node with other versions of aiohttp. `lowest_versions` also runs with a real old one."""

import asyncio

import aiohttp
import pytest

from raftcoord.errors import ConfigInvalid
from raftcoord.server import process
from raftcoord.server.connections import binding, connection
from raftcoord.testing import MemoryCluster
from tests.server.connections.wire import Wire, run_scenario, run_until_idle, seeded_server
from tests.server.harness import in_loop, opened

READ = b"GET /v1/locks/held HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.mark.parametrize(
    ("version", "is_tested"),
    [
        ("3.11.0", False),
        ("3.14.3", False),
        ("3.14.4", True),
        ("3.14.10", True),
        ("3.15.0b1", False),
    ],
)
@in_loop
async def test_an_untested_version_parses_every_request_after_one_warning(
    version: str, is_tested: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(aiohttp, "__version__", version)
    binding.warn_if_untested()
    record = await run_scenario([READ, READ], fast_path=True)
    assert record.responses.count(b"HTTP/1.1 200 OK") == 2
    assert record.handled == (2 if is_tested else 0)
    assert caplog.text.count(f"aiohttp {version} is not a tested") == (0 if is_tested else 1)


def test_a_name_that_only_reading_needs_is_optional(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(binding.ReadingHandler, "idle_deadline", binding._member("_renamed"))
    record = asyncio.run(run_scenario([READ], fast_path=True))
    assert record.responses.startswith(b"HTTP/1.1 200 OK")
    assert record.handled == 0


def test_an_unusable_version_is_reported_at_the_start(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(binding.Handler, "request_waiter", binding._member("_renamed"))
    with pytest.raises(ConfigInvalid, match=r"no _renamed; .*'aiohttp>=3\.14") as caught:
        MemoryCluster()
    assert process._run(None, None) == 78  # before it uses the configuration
    assert capsys.readouterr().err == f"raftcoord: {caught.value.detail}\n"


@in_loop
async def test_a_connection_without_any_request_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "KEEP_ALIVE", 0)
    server = seeded_server()
    opened(server, fast_path=False)
    silent, sending = Wire(server), Wire(server)
    sending.send(b"POST /v1/sessions HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n")
    await run_until_idle(server, silent)
    assert silent.closing
    assert not sending.closing
