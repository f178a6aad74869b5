"""`access begin --output` replaces the operator credential, and never loses it."""

import errno
import os
from types import SimpleNamespace

import pytest

from raftcoord.server.handling.auth import operator_credential
from raftcoord.testing import MemoryCluster
from tests.cli.helpers import run

OPERATOR = f"{operator_credential(b'0123456789abcdef')}\n"


@pytest.fixture
def file(tmp_path, monkeypatch):
    """Yield a file with an operator credential, beside a cluster without access control."""
    (file := tmp_path / "admin.credential").write_text(OPERATOR)
    with MemoryCluster() as cluster:
        monkeypatch.setenv("RAFTCOORD_NODES", cluster.address)
        yield file


def test_begin_replaces_the_operator_credential_behind_a_link(file, monkeypatch):
    (link := file.with_name("link")).symlink_to(file)
    assert run("access", "begin", "--output", str(link)) == ""
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL_FILE", str(file))
    assert "admin" in run("access", "ls")
    assert file.stat().st_mode & 0o777 == 0o600
    assert link.is_symlink()


def test_nothing_else_is_replaced(file):
    run("access", "credential", "admin", "--output", str(file), code=78)
    file.write_text(f"{OPERATOR}a note\n")
    run("access", "begin", "--output", str(file), code=78)


def test_a_failed_request_keeps_the_file(file):
    run("access", "begin")
    run("access", "begin", "--output", str(file), code=77)
    assert file.read_text() == OPERATOR
    assert os.listdir(file.parent) == [file.name]


def test_the_file_stays_until_the_new_credential_is_durable(file, monkeypatch):
    def sync(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        full = SimpleNamespace(sync=sync, WINDOWS=False)
        patch.setattr("raftcoord.cli.security.credential_files.system", full)
        printed = run("access", "begin", "--output", str(file), code=78).splitlines()[0]
    assert file.read_text() == OPERATOR
    monkeypatch.setenv("RAFTCOORD_CREDENTIAL", printed)
    run("access", "ls")
