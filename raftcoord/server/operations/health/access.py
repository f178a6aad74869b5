"""Health of access control: whom the node admits without it, and the end of credentials."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcoord.machine.machine import Machine
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.handling.auth import Auth
from raftcoord.server.operations.certificates.expiry import WARNING
from raftcoord.server.operations.health_problems import HealthProblem

WARNING_SHARE: Final = 0.25
"""Largest part of its lifetime for which a credential is a problem, so that a new one is none."""


class CredentialExpiry(NamedTuple):
    """The end of one credential.

    Attributes:
        left: seconds until then.
        id: its public part.
        is_due: whether it must be replaced now.
    """

    left: float
    id: str
    is_due: bool


def access_warnings(auth: Auth, machine: Machine) -> list[HealthProblem]:
    """Return a warning if the node listens beyond loopback, and access control is off."""
    if machine.access.begun or not auth.is_exposed:
        return []
    if auth.is_closed(machine):
        return [HealthProblem("cluster-closed")]
    # Until the first command, a node that `may_be_closed` admits no write.
    is_unknown = auth.may_be_closed and not machine.has_commands
    return [] if is_unknown else [HealthProblem("admits-everyone")]


def credential_seconds_left(gateway: Gateway, public: str) -> float | None:
    """Return how long this node still accepts a credential; None if it has no lifetime."""
    machine = gateway.machine
    lifetime = machine.access.lifetimes.get(public)
    end = machine.access.intended_end(public)
    if lifetime is None:
        return None
    # At least 1 ms, because the state machine has not applied the expiry yet.
    left = max(lifetime.expires - machine.clock - gateway.clock_lag(), 1)
    if end is not None:
        left = min(left, max(end - int(gateway.unix_time() * 1000), 0))
    return left / 1000


def credential_expiries(gateway: Gateway) -> Iterator[CredentialExpiry]:
    """Yield the end of each credential that has a lifetime and has not expired."""
    for public, lifetime in gateway.machine.access.lifetimes.items():
        if left := credential_seconds_left(gateway, public):
            is_due = left < min(WARNING, WARNING_SHARE * lifetime.ttl / 1000)
            yield CredentialExpiry(left, public, is_due)
