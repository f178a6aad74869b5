"""`raftcoord access`, and other commands with access control enabled."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord.testing import MemoryCluster
from tests.cli.helpers import run


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as made:
        yield made


@pytest.fixture
def address(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the address of a cluster with access control, and export the admin's credential."""
    monkeypatch.setenv("RAFTCOORD_NODES", cluster.address)
    begun = run("access", "begin")
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", begun.strip())
    return cluster.address


def test_rights_are_given_and_taken(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    run("access", "role", "shop", "--allow", "write locks orders/")
    run("access", "identity", "worker-1", "--role", "shop")
    credential = run("access", "credential", "worker-1").strip()
    assert "write locks orders/" in run("access", "roles")
    assert credential.partition(".")[0] in run("access", "ls")
    run("access", "revoke", credential)
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", credential)
    assert "does not know this credential" in run("lock", "ls", "orders/", code=77)


def test_credentials_are_listed_with_their_lifetimes(
    address: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "credential"
    file.write_text(run("access", "credential", "admin", "--ttl", "90.5d"), "utf-16")
    monkeypatch.delenv("RAFTCOORD_CREDENTIAL")
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL_FILE", str(file))
    listed = run("access", "credentials")
    assert "90 d" in listed
    assert "never" in listed
    assert "leader" in run("status")


def test_a_credential_that_has_expired_by_the_clock_is_marked(
    cluster: MemoryCluster, address: str
) -> None:
    ended, _ = (run("access", "credential", "admin", "--ttl", ttl) for ttl in ("1d", "3d"))
    later = time.time() + 2 * 86_400  # cluster time lags behind, as after a restore
    cluster._server.gateway.unix_time = lambda: later
    (marked,) = [line for line in run("access", "credentials").splitlines() if "expired" in line]
    assert ended.partition(".")[0] in marked


def test_status_distinguishes_denied_access_from_a_dead_node(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "leader" in run("status")
    monkeypatch.delenv("RAFTCOORD_CREDENTIAL")
    message = run("status", code=77)
    assert "refuses" in message
    assert "does not answer" not in message


def test_snapshot_save_sends_the_credential(address: str, tmp_path: Path) -> None:
    message = run("snapshot", "save", str(tmp_path / "backup"), code=69)
    assert "in-memory cluster has no backups" in message, "the credential was accepted"


def test_a_certificate_is_named_on_the_command_line(monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in ("RAFTCOORD_CERT", "RAFTCOORD_KEY"):
        monkeypatch.setenv(variable, "")  # restore afterwards: the option exports the variable
    words = ("lock", "ls", "--nodes", "https://127.0.0.1:1", "--cert", "none.pem", "--key", "none")
    assert "the certificate none.pem cannot be used: No such file" in run(*words, code=64)


def test_add_admits_an_application_and_never_changes_existing_rights(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    add = ("access", "add", "shop", "--allow", "write locks orders/", "--allow", "read keys")
    run("access", "role", *add[2:])  # as if an earlier attempt had ended here
    credentials = {run(*add).strip(), run(*add).strip()}
    assert "other rights" in run("access", "add", "shop", "--allow", "write *", code=64)
    assert "other rights" in run("access", "add", "admin", "--allow", "read keys", code=64)
    assert len(credentials) == 2
    for credential in credentials:
        monkeypatch.setenv("RAFTCOORD_CREDENTIAL", credential)
        run("lock", "ls", "orders/")
        run("lock", "ls", "other/", code=77)


def test_output_is_private_and_never_replaces_a_credential(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    admin, other = tmp_path / "admin", tmp_path / "other"
    admin.touch(0o644)
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL_FILE", str(admin))
    with MemoryCluster() as cluster:
        monkeypatch.setenv("RAFTCOORD_NODES", cluster.address)
        assert "access begin" in run("access", "add", "shop", "--allow", "read keys", code=1)
        run("access", "begin", "--output", str(other / "missing"), code=78)
        assert run("access", "begin", "--output", str(admin)) == ""
        run("access", "credential", "admin", "--output", str(admin), code=78)
        run("access", "credential", "nobody", "--output", str(other), code=1)
        assert len(run("access", "credentials").splitlines()) == 2, "a header and one credential"
    assert admin.stat().st_mode & 0o777 == 0o600
    assert not other.exists()
