"""Program that downloads and discards backups in a loop. Arguments: SYSTEM PORT.

It prints a line when the first bytes arrive, and exits with a message if a download fails.
"""

from __future__ import annotations

import http.client
import sys
from collections.abc import Iterator

REQUESTS = {
    "raftcoord": ("GET", "/v1/snapshot", None),
    "etcd": ("POST", "/v3/maintenance/snapshot", b"{}"),
}
_PIECE = 1 << 20
_TIMEOUT = 60.0


def download(system: str, port: int) -> Iterator[int]:
    """Yield the size of each piece of one backup. Raises OSError if the node refuses or fails."""
    method, path, body = REQUESTS[system]
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT)
    try:
        connection.request(method, path, body=body)
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"{response.status} {response.read(200)!r}")
        while piece := response.read(_PIECE):
            yield len(piece)
    except http.client.HTTPException as error:
        raise OSError(f"the backup ended early: {error!r}") from error
    finally:
        connection.close()


def main(system: str, port: int) -> None:
    """Download backups until the process is killed or a download fails."""
    begun = False
    while True:
        try:
            for _ in download(system, port):
                if not begun:
                    print("a backup arrives", flush=True)
                    begun = True
        except OSError as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
