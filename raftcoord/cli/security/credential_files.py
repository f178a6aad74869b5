"""The destination of a new credential, which the cluster shows only once."""

import os
import re
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import click

from raftcoord.errors import ConfigInvalid
from raftcoord.shared import system
from raftcoord.shared.system import sync_folder

Store = Callable[[bytes], None]


def is_operator_credential(content: bytes) -> bool:
    """Return whether a file has only an operator credential, which the secret can give again."""
    return re.fullmatch(rb"operator\.[0-9a-f]{64}", content.strip()) is not None


@contextmanager
def credential_output(
    file: Path | None, *, replaces_operator: bool = False
) -> Iterator[Callable[[str], None]]:
    """Yield a function that stores a credential in the file, or prints it if that is None.

    The file is opened first, so that a wrong path is refused before a credential exists.

    Args:
        replaces_operator: whether the file may have the operator credential.

    Raises:
        ConfigInvalid: the file cannot be written, or has other content.
    """
    if file is None:
        yield click.echo
        return

    def write(credential: str) -> None:
        try:
            store(f"{credential}\n".encode())
        except OSError as error:
            click.echo(credential)
            text = f"{file} cannot be written ({error.strerror}), so the credential was printed"
            raise ConfigInvalid(text, field="output") from error

    with ExitStack() as stack:
        try:
            has_content = replaces_operator and file.is_file() and file.stat().st_size
            replaces = has_content and is_operator_credential(file.read_bytes())
            store = stack.enter_context(_replacing(file.resolve()) if replaces else _filling(file))
        except OSError as error:
            text = f"{file} cannot be written: {error.strerror}"
            raise ConfigInvalid(text, field="output") from error
        yield write


@contextmanager
def _filling(file: Path) -> Iterator[Store]:
    """Yield a function that writes into a new or empty file."""
    is_new = not os.path.lexists(file)
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def store(content: bytes) -> None:
        os.write(descriptor, content)
        system.sync(descriptor)

    try:
        found = os.fstat(descriptor)
        if found.st_size or not stat.S_ISREG(found.st_mode):
            text = f"{file} is not an empty file, so nothing was changed: choose another --output"
            raise ConfigInvalid(text, field="output")
        file.chmod(0o600)
        yield store
    finally:
        is_unused = is_new and not os.fstat(descriptor).st_size
        os.close(descriptor)
        if is_unused:
            file.unlink(missing_ok=True)


@contextmanager
def _replacing(file: Path) -> Iterator[Store]:
    """Yield a function that replaces a file. After a crash, it has the old content or the new."""
    descriptor, name = tempfile.mkstemp(prefix=f".{file.name}.", dir=file.parent)
    os.close(descriptor)
    draft = Path(name)

    def store(content: bytes) -> None:
        with draft.open("wb") as out:
            out.write(content)
            out.flush()
            system.sync(out.fileno())
        draft.replace(file)
        sync_folder(file.parent)

    try:
        if not system.WINDOWS:  # under sudo, the file's owner must still be able to read it
            with suppress(PermissionError):
                os.chown(draft, file.stat().st_uid, -1)
        yield store
    finally:
        draft.unlink(missing_ok=True)
