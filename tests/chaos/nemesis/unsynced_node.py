"""A node that acknowledges writes without syncing them, which a power cut must expose."""

from __future__ import annotations

import sys

from chaos.nemesis.faulty.node import FaultyFile, main


def write_without_sync(self: FaultyFile, offset: int, data: bytes) -> None:
    self.seek(offset)
    self.write(data)


if __name__ == "__main__":
    FaultyFile.write_durable = write_without_sync  # type: ignore[method-assign]
    main(sys.argv[1:])
