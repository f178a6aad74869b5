"""A stub HTTP server that responds according to a script."""

import socket
import threading


class StubServer:
    """A server that records requests and sends predefined responses.

    Args:
        statuses: status for each request; None closes the connection without a response.
        rest: what follows the status line of each response.
    """

    def __init__(
        self, statuses: list[int | None], rest: bytes = b"Content-Length: 2\r\n\r\n{}"
    ) -> None:
        self._rest = rest
        self.statuses = statuses
        self.requests: list[str] = []
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        for status in self.statuses:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            with connection:
                data = b""
                while b"\r\n\r\n" not in data:
                    data += connection.recv(65_536)
                head, _, body = data.partition(b"\r\n\r\n")
                if b"Content-Length: " in head:
                    size = int(head.split(b"Content-Length: ")[1].split(b"\r\n")[0])
                    while len(body) < size:
                        body += connection.recv(65_536)
                self.requests.append(f"{head.split(b' HTTP')[0].decode()} {body.decode()}".strip())
                if status is not None:
                    connection.sendall(b"HTTP/1.1 %d X\r\n%b" % (status, self._rest))

    def close(self) -> None:
        self._socket.close()
