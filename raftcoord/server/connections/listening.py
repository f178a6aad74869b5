"""The socket of the HTTP port, with errors that tell the operator what to do."""

import errno
import socket

from raftcoord.errors import CannotListen, PortReserved


def bind(host: str, port: int) -> socket.socket:
    """Reserve the port, which still refuses connections. Raises CannotListen."""
    try:
        found = {one[0] for one in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)}
        # Prefer IPv4: clients that resolve `localhost` to both families expect it.
        family = socket.AF_INET if socket.AF_INET in found else socket.AF_INET6
        listener = socket.socket(family, socket.SOCK_STREAM)
    except OSError as error:  # the name is unknown, or IPv6 is switched off
        raise _port_problem(host, port, error) from error
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == socket.AF_INET6:  # "::" accepts IPv4 clients too, whatever net.ipv6.bindv6only is
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    try:
        listener.bind((host, port))
    except OSError as error:
        listener.close()
        raise _port_problem(host, port, error) from error
    listener.setblocking(False)
    return listener


def listen(listener: socket.socket) -> None:
    """Begin to accept connections. Raises CannotListen."""
    host, port = listener.getsockname()[:2]
    try:
        listener.listen(1_024)
    except OSError as error:
        raise _port_problem(host, port, error) from error


def _port_problem(host: str, port: int, error: OSError) -> CannotListen:
    if error.errno == errno.EADDRINUSE:
        text = f"{host}:{port} is in use by another program: stop that one, or choose another"
        return CannotListen(f"{text} http.port (flag --port)", host=host, port=port)
    if error.errno == errno.EACCES:
        return PortReserved.of(host, port)
    return CannotListen(f"cannot listen on {host}:{port}: {error.strerror}", host=host, port=port)
