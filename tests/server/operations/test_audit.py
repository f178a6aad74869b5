"""The audit log of changes and denied requests."""

import asyncio
import json
import os
import socket
import time
from pathlib import Path
from types import SimpleNamespace as Namespace
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.commands.access import PutIdentity
from raftcoord.errors import ConfigInvalid
from raftcoord.server.app import ALL
from raftcoord.server.config.sources import from_file
from raftcoord.server.operations.audit.file import AuditFile
from raftcoord.server.operations.output import line_writer
from tests.memory import kept_bytes
from tests.server.handling.access_helpers import (
    OPEN,
    QUERIES,
    ApiClient,
    body_of,
    identity,
    named,
)
from tests.server.handling.helpers import apply_at_next_barrier
from tests.server.harness import TIMEOUT, in_loop
from tests.server.operations.audit_helpers import audited


@in_loop
async def test_each_write_has_a_line(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (server, admin, log):
        ann = await identity(admin, "ann", "write locks a", "write transactions")
        public = ann.headers["Authorization"].removeprefix("Bearer ").partition(".")[0]
        first = await ann("POST", "/v1/locks/a%2F1/acquire", {"owner": "w", "ttl": 9}, **KEY)
        await ann("POST", "/v1/locks/a%2F1/acquire", {"owner": "w", "ttl": 9}, **KEY)
        await ann("GET", "/v1/locks/a%2F1")
        both = {"names": ["a2", "a3"], "owner": "w", "ttl": 9}
        await ann("POST", "/v1/locks:acquire", both)
        begun = await ann("POST", "/v1/transactions", {"participants": ["p"], "timeout": 5})
        await ann("POST", f"/v1/transactions/{begun.json()['id']}/commit")
        await ann("POST", "/v1/locks/b/acquire", {"owner": "w", "ttl": 9})
        revision = server.node.applied
    lines = log.lines()
    assert [(line["what"], line["resource"], line["outcome"]) for line in lines] == [
        ("role.put", ["roles/ann"], "done"),
        ("identity.put", ["identities/ann"], "done"),
        ("credential.put", ["identities/ann", f"credentials/{public}"], "done"),
        ("lock.acquire", ["locks/a/1"], "done"),
        ("lock.acquire", ["locks/a/1"], "replayed"),
        ("lock.acquire-all", ["locks/a2", "locks/a3"], "done"),
        ("transaction.begin", ["transactions/1"], "done"),
        ("transaction.commit", ["transactions/1"], "votes-missing"),
        ("POST /v1/locks/{name}/acquire", ["locks/b"], "forbidden"),
    ]
    assert [line["identity"] for line in lines] == ["root"] * 3 + ["ann"] * 6
    assert lines[3] == {
        **lines[3],
        "credential": public,
        "key": "k1",
        "request": first.headers["x-request-id"],
        "revision": 5,
    }
    assert lines[7]["revision"] == revision
    assert lines[8]["address"] == "127.0.0.1"


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="there is no IPv6 here")
@in_loop
async def test_an_ipv4_client_has_its_ipv4_address_on_every_listener(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit", host="::") as (server, _, log):
        assert (await server.get("/v1/locks")).status == 401
    assert [line["address"] for line in log.lines()] == ["127.0.0.1"]


KEY = {"Idempotency-Key": "k1"}


@in_loop
async def test_no_line_has_a_secret(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit", reads=True) as (server, admin, log):
        ann = await identity(admin, "ann", "write *")
        await identity(admin, "scripts", "write locks s")
        shown = [one.headers["Authorization"].removeprefix("Bearer ") for one in (admin, ann)]
        secrets = [text.partition(".")[2] for text in shown]
        secrets += ["V-of-lock", "V-of-deal", "no-credential-at-all", "V-refused", "half-a-secret"]
        for key, value in (("s", "V-of-lock"), ("x", "V-refused")):
            await server.get(f"/lock?key={key}&expire=5&value={value}")
        deal = {"key": "d", "expire": 5, "value": "V-of-deal"}
        await ann("POST", "/transaction", deal)
        await server.post("/transaction", {**deal, "value": "V-refused"})
        for credential in ("no-credential-at-all", f"{shown[1]}half-a-secret", "half-a-secret.x"):
            await ApiClient(server, credential)("GET", "/v1/locks")
        await ann("DELETE", f"/v1/credentials/{shown[1]}")  # denied, with the secret in the path
        await admin("DELETE", f"/v1/credentials/{shown[1]}")
        await ann("GET", "/v1/locks")
        await admin("GET", "/v1/identities?prefix=a")
        public = shown[1].partition(".")[0]
    (revoked,) = [one for one in log.lines() if one.get("credential") == public][-1:]
    assert (revoked["outcome"], revoked.get("identity")) == ("unauthenticated", None)
    text = log.path.read_text()
    assert text.count("\n") > 15
    assert [secret for secret in secrets if secret in text] == []


@in_loop
async def test_each_refusal_has_a_line(tmp_path: Path) -> None:
    """Covers every route, and checks that permitted reads are not recorded."""
    async with audited(tmp_path / "audit") as (server, admin, log):
        nobody = await identity(admin, "nobody")
        refused = []
        for route in ALL:
            target = route.path.replace("{name}", "1").replace("{id}", "1").replace("{slot}", "1")
            target += QUERIES.get(route.path, "") if route.method == "GET" else ""
            for asker in (ApiClient(server, None), nobody):
                reply = await asker(route.method, target, body_of(route))
                if reply.status in (401, 403):
                    refused.append((named(route), reply.json()["type"]))
            if route.is_read and route.path not in OPEN and route.path != "/v1/snapshot":
                await admin(route.method, target, body_of(route))
    lines = [line for line in log.lines() if " " in line["what"]]
    assert [(line["what"], line["outcome"]) for line in lines] == refused
    assert len(refused) > 80


@in_loop
async def test_disconnecting_does_not_evade_the_audit(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (server, admin, log):
        server.node.hold()
        going = await server.connect()
        going.send("DELETE", "/v1/locks/a", None, admin.headers)
        until = time.monotonic() + TIMEOUT
        while not server.node.held and time.monotonic() < until:
            await admin("GET", "/v1/locks")
        going.close()
        while server.active_requests and time.monotonic() < until:
            await asyncio.sleep(0.001)
        server.node.resume()
    (line,) = log.lines()
    assert (line["what"], line["identity"], line["outcome"]) == (
        "lock.force-release",
        "root",
        "done",
    )


@pytest.mark.parametrize("extra", [{}, {"X-Other": "the long way"}])
@in_loop
async def test_a_withheld_rejection_has_a_line(tmp_path: Path, extra: dict[str, str]) -> None:
    async with audited(tmp_path / "audit") as (server, admin, log):
        ann = await identity(admin, "ann", "write locks")
        await admin.acquire("a")
        apply_at_next_barrier(server, PutIdentity("ann", ()))
        body = {"owner": "w", "ttl": 9}
        answer = await ann("POST", "/v1/locks/a/acquire", body, **extra)
        assert answer.status == 403
    (refused,) = [one for one in log.lines() if one["outcome"] == "forbidden"]
    assert (refused["what"], refused["identity"]) == ("lock.acquire", "ann")
    assert refused["request"] == answer.headers["x-request-id"]


@in_loop
async def test_a_wait_has_two_lines_of_one_request(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit") as (server, admin, log):
        token = (await admin.acquire("a")).json()["token"]
        waiting = await server.connect()
        body = {"owner": "other", "ttl": 9, "wait": 60}
        waiting.send("POST", "/v1/locks/a/acquire", body, admin.headers)
        while not server.machine.locks.get("a").queue:
            await admin("GET", "/v1/locks")
        await admin("POST", "/v1/locks/a/release", {"owner": "me", "token": token})
        assert (await waiting.read_response()).status == 200
    _, queued, granted, released = log.lines()[:4]
    if granted["what"] != "lock.waited":
        granted, released = released, granted
    assert (queued["outcome"], granted["outcome"]) == ("queued", "done")
    assert queued["request"] == granted["request"] != released["request"]


@in_loop
async def test_lines_have_the_request_id_of_the_response(tmp_path: Path) -> None:
    """Covers writes, waits, reads and denials, with and without a client-supplied id."""
    async with audited(tmp_path / "audit", reads=True) as (server, admin, log):
        acquire, body = "/v1/locks/a/acquire", {"owner": "w", "ttl": 9, "wait": 60}
        answers = []
        for name in ({}, {"X-Request-Id": "mine"}):
            answers.append(await admin("POST", acquire, body, **name))
            waiting = await server.connect()
            waiting.send("POST", acquire, body | {"owner": "late"}, {**admin.headers, **name})
            while not server.machine.locks.get("a").queue:
                await admin("GET", "/livez")
            answers.append(await admin("DELETE", "/v1/locks/a", **name))
            answers.append(await waiting.read_response())
            answers.append(await admin("DELETE", "/v1/locks/a", **name))
            answers.append(await admin("GET", "/v1/locks/a", **name))
            answers.append(await ApiClient(server, None)("POST", acquire, body, **name))
    named = [answer.headers["x-request-id"] for answer in answers]
    lines = log.lines()  # public routes are not recorded
    assert sorted(line["request"] for line in lines) == sorted([*named, named[2], "mine"])
    waited = [line for line in lines if line["what"] == "lock.waited"]
    assert [line["request"] for line in waited] == [named[2], "mine"]
    assert waited[1]["command"].startswith("n1-1-")


# The file.


def test_a_disk_that_hangs_costs_lines_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(line_writer, "MAX_BUFFER", 10_000)
    path = tmp_path / "pipe"
    os.mkfifo(path)
    pipe = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    file = AuditFile(str(path))
    line = b'"%b"' % (b"x" * 997)
    for _ in range(2_000):  # a pipe buffers 64 KiB
        file.add(line)
    assert file.dropped > 1_800
    assert kept_bytes(file) <= 10_000
    seen = b""

    def read() -> bool:
        nonlocal seen
        try:
            seen += os.read(pipe, 1 << 20)
        except BlockingIOError:
            file.add(b'"more"')
        return reported() >= file.dropped

    def reported() -> int:
        *lines, _ = seen.split(b"\n")
        return sum(json.loads(text)["dropped"] for text in lines if b"dropped" in text)

    wait_for(read, "the report of dropped lines")
    assert reported() == file.dropped
    file.close()
    os.close(pipe)


def test_a_dash_is_stdout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    file = AuditFile(from_file({"audit": {"file": "-"}}, "node.toml")["audit.file"].value)
    file.add(b'"line"')
    file.close()
    assert capfd.readouterr().out == '"line"\n'
    assert not list(tmp_path.iterdir())


def test_a_full_disk_drops_lines_until_it_recovers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(line_writer, "PAUSE", 0.01)
    file = AuditFile(str(tmp_path / "audit"))
    full, write = [True], os.write

    def filling(number: int, data: Any) -> int:
        if full[0]:
            write(number, data[:3])
            raise OSError(28, "No space left on device")
        return write(number, data)

    monkeypatch.setattr(line_writer, "os", Namespace(**{**vars(os), "write": filling}))
    file.add(b'"lost"')
    wait_for(lambda: file.dropped == 1, "the dropped line")
    assert [problem.text for problem in file.problems("n1")] == [
        "the audit log of n1 cannot be written, so lines are lost: No space left on device"
    ]
    full[0] = False
    file.add(b'"there"')
    wait_for(lambda: file.written == 1, "the written line")
    file.close()
    assert file.problems("n1") == []
    torn, *lines = (tmp_path / "audit").read_bytes().splitlines()
    there, missing = sorted(line for line in lines if len(line) > len(torn))
    assert (torn, there) == (b'"lo', b'"there"')
    assert json.loads(missing)["dropped"] == 1


def test_a_rotated_file_is_recreated(tmp_path: Path) -> None:
    path, old = tmp_path / "audit", tmp_path / "audit.1"
    file = AuditFile(str(path))
    file.add(b"1")
    wait_for(lambda: file.written == 1, "the first line")
    path.rename(old)
    file.add(b"2")
    wait_for(lambda: file.written == 2, "the second line")
    file.close()
    assert (old.read_bytes(), path.read_bytes()) == (b"1\n", b"2\n")
    assert path.stat().st_mode & 0o077 == 0


def test_a_partial_last_line_is_terminated(tmp_path: Path) -> None:
    path = tmp_path / "audit"
    path.write_bytes(b'{"time":')
    file = AuditFile(str(path))
    file.add(b"2")
    file.close()
    assert path.read_bytes() == b'{"time":\n2\n'


def test_an_unwritable_path_fails_at_startup(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match=r"audit.file \(.*\) cannot be written: No such file"):
        AuditFile(str(tmp_path / "none" / "audit"))


@in_loop
async def test_writes_of_keys_are_logged_without_their_values(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit.log") as (_, admin, log):
        user = await identity(admin, "app", "write keys app/")
        await user("PUT", "/v1/keys/app/password", {"value": "hunter2"})
        await user("POST", "/v3/kv/put", {"key": "YXBwL2E=", "value": "aHVudGVyMg=="})
        await user("PUT", "/v1/keys/other", {"value": "hunter2"})
        await user("POST", "/v3/kv/put", {"key": "b3RoZXI=", "value": "aHVudGVyMg=="})
        lines = [line for line in log.lines() if line["identity"] == "app"]
    assert [(line.get("resource"), line["outcome"]) for line in lines] == [
        (["keys/app/password"], "done"),
        (["keys/app/a"], "done"),
        (["keys/other"], "forbidden"),
        (["keys/other"], "forbidden"),
    ]
    assert not any(secret in log.path.read_text() for secret in ("hunter2", "aHVudGVyMg"))


@in_loop
async def test_reads_lists_and_denied_commits_name_their_keys(tmp_path: Path) -> None:
    commit = {
        "conditions": [{"key": "other", "exists": True}],
        "operations": [{"op": "put", "key": "app/a", "value": 1}],
    }
    async with audited(tmp_path / "audit.log", reads=True) as (_, admin, log):
        user = await identity(admin, "app", "write * app/")
        await user("POST", "/v3/kv/range", {"key": "YXBwL2E="})
        await user("POST", "/v3/kv/range", {"key": "YXBwLw==", "range_end": "YXBwMA=="})
        await user("POST", "/v3/watch", {"create_request": {"key": "b3RoZXI="}})
        await user("GET", "/v1/keys?prefix=app/")
        await user("GET", "/v1/keys:watch?prefix=other")
        await user("GET", "/v1/locks")
        await user("POST", "/v1/keys:commit", commit)
        lines = [line for line in log.lines() if line["identity"] == "app"]
    assert [(sorted(line["resource"]), line["outcome"]) for line in lines] == [
        (["keys/app/a"], "done"),
        (["keys/app/"], "done"),
        (["keys/other"], "forbidden"),
        (["keys/app/"], "done"),
        (["keys/other"], "forbidden"),
        (["locks/"], "forbidden"),
        (["keys/app/a", "keys/other"], "forbidden"),
    ]


@in_loop
async def test_denied_requests_name_their_transactions(tmp_path: Path) -> None:
    async with audited(tmp_path / "audit.log") as (_, admin, log):
        user = await identity(admin, "app", "write transactions app/")
        await user("POST", "/v1/transactions", {"participants": ["a"], "timeout": 5, "key": "b/1"})
        await user("GET", "/v1/transactions?prefix=b/")
        named = [line["resource"] for line in log.lines() if line["identity"] == "app"]
    assert named == [["transactions/b/1"], ["transactions/b/"]]
