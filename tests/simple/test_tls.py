"""Locks share a TLS context, but each new one trusts what a new context would."""

import os
import pickle
import ssl
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftcoord.errors import Malformed
from raftcoord.simple import DistributedLock, DistributedTransaction, tls
from tests.certificates import authority

URL = "https://127.0.0.1"
"""Never contacted: the tests only create objects."""


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stop the clock by which a context ages."""
    monkeypatch.delenv("RAFTCOORD_CA", raising=False)
    monkeypatch.setattr(tls, "monotonic", clock := Mock(return_value=0.0))
    return clock


def write_authority(path: Path) -> bytes:
    """Replace a file by a new authority's certificate, and return that in DER."""
    pem = authority().files()[0].decode()
    path.with_suffix(".new").write_text(pem)
    path.with_suffix(".new").replace(path)
    return ssl.PEM_cert_to_DER_cert(pem)


def trusted() -> list[bytes]:
    return tls.tls_context().get_ca_certs(binary_form=True)


def test_authorities_are_parsed_once_for_many_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    lock = DistributedLock(URL)
    monkeypatch.setattr(ssl, "create_default_context", create := Mock())
    DistributedLock(URL, key="other")
    DistributedTransaction(URL)
    pickle.loads(pickle.dumps(lock))
    assert create.call_count == 0


@pytest.mark.parametrize("variable", ["RAFTCOORD_CA", "SSL_CERT_FILE"])
def test_a_renewed_or_different_file_applies_at_once(
    variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    former = b""
    for name in ("a.pem", "a.pem", "b.pem"):
        current = write_authority(tmp_path / name)
        monkeypatch.setenv(variable, str(tmp_path / name))
        assert current in trusted()
        assert former not in trusted()
        former = current


def test_a_copy_with_the_same_size_and_time_applies_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTCOORD_CA", str(file := tmp_path / "ca.pem"))
    changed_at = 0
    for _ in range(2):
        current = write_authority(source := tmp_path / "source.pem")
        file.write_bytes(source.read_bytes().ljust(4096, b"\n"))
        os.utime(file, (0, 0))
        while file.stat().st_ctime_ns == changed_at:  # the file system's clock can be coarse
            os.utime(file, (0, 0))
        changed_at = file.stat().st_ctime_ns
        assert current in trusted()


def test_a_deleted_file_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_authority(file := tmp_path / "ca.pem")
    monkeypatch.setenv("RAFTCOORD_CA", str(file))
    DistributedLock(URL)
    file.unlink()
    with pytest.raises(Malformed, match=r"ca\.pem \(RAFTCOORD_CA\) cannot be used"):
        DistributedLock(URL)


def test_another_list_of_folders_applies_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'a'}{os.pathsep}{tmp_path / 'b'}")
    first = tls.tls_context()
    monkeypatch.setenv("SSL_CERT_DIR", f"{tmp_path / 'a'}{os.pathsep}{tmp_path / 'c'}")
    assert tls.tls_context() is not first


def test_a_context_is_replaced_when_it_is_old(clock: Mock) -> None:
    first = tls.tls_context()
    clock.return_value = tls.MAX_AGE
    assert tls.tls_context() is not first


def test_a_child_process_gets_its_own_context(monkeypatch: pytest.MonkeyPatch) -> None:
    parents = tls.tls_context()
    monkeypatch.setattr(tls, "os", Mock(environ=os.environ, getpid=os.getppid))
    assert tls.tls_context() is not parents
