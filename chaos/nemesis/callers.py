"""Faults of the callers: what a cluster has to bear from its clients. They hurt no node."""

from __future__ import annotations

from chaos.nemesis.fault import Fault


class KillClient(Fault):
    """Crash of a client with requests in flight; a new client replaces it."""

    name = "kill-client"
    description = "SIGKILL to a client with requests in flight; its leases expire"
    durations = ((0.0, 0.2),)
    external = True

    def start(self) -> None:
        client = self.random.choice(self.context.clients.working)
        self.detail = client
        self.context.clients.kill(client)

    def stop(self) -> None:
        """Do nothing: the replacement is already running."""


class PauseClient(Fault):
    """Pause of a client, which may resume believing that it holds expired leases."""

    name = "pause-client"
    description = "SIGSTOP to a client, for less or more than its leases last"
    durations = ((0.5, 2.0), (4.0, 7.0))
    external = True

    def start(self) -> None:
        self.detail = self.random.choice(self.context.clients.working)
        self.context.clients.pause(self.detail)

    def stop(self) -> None:
        self.context.clients.resume(self.detail)
