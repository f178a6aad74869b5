"""Durable writes on systems that reject a flag or a call of Linux."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from raftcoord.consensus.environment import RealFile

pytestmark = pytest.mark.skipif(not hasattr(os, "RWF_DSYNC"), reason="this Python lacks RWF_DSYNC")


class System:
    """Recorder of writes and syncs. pwritev fails with the errno `refused`, unless it is None."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, refused: int | None) -> None:
        self.calls: list[str] = []
        self.refused = refused
        for name in ("pwritev", "pwrite", "fdatasync"):
            monkeypatch.setattr(os, name, self._recorded(name, getattr(os, name)))
        monkeypatch.setattr(RealFile, "durable_write", os.RWF_DSYNC)

    def _recorded(self, name: str, real: Any) -> Any:
        def call(*arguments: Any) -> Any:
            self.calls.append(name)
            if name == "pwritev" and self.refused is not None:
                raise OSError(self.refused, os.strerror(self.refused))
            return real(*arguments)

        return call


@pytest.mark.parametrize("refused", [errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS, errno.EPERM])
def test_a_write_is_synced_if_the_flag_is_rejected(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    refused: int,
) -> None:
    system = System(monkeypatch, refused)
    file = RealFile(str(tmp_path / "file"), create=True)
    file.write_durable(0, b"one")
    file.write_durable(3, b"two")
    file.close()
    RealFile(str(tmp_path / "other"), create=True).write_durable(0, b"three")
    assert (tmp_path / "file").read_bytes() == b"onetwo"
    assert system.calls == ["pwritev", *["pwrite", "fdatasync"] * 3], "it is tried once"
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "RWF_DSYNC" in caplog.text


def test_other_errors_of_a_write_are_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = System(monkeypatch, errno.EIO)
    file = RealFile(str(tmp_path / "file"), create=True)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        file.write_durable(0, b"one")
    system.refused = None
    file.write_durable(0, b"one")
    assert system.calls == ["pwritev", "pwritev"]
    file.close()


def test_allocate_writes_zeros_without_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fallocate(*_: Any) -> None:
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    monkeypatch.setattr(os, "posix_fallocate", fallocate)
    file = RealFile(str(tmp_path / "file"), create=True)
    file.allocate(3 << 20)
    assert file.size() == 3 << 20
    assert os.stat(tmp_path / "file").st_blocks * 512 >= 3 << 20
    file.close()
