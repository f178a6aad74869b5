"""Faults in who may do what."""

from typing import Any

from chaos.mutation.focus import CUTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_RIGHTS: dict[str, Any] = {**CUTS, "workloads": ("chaos.workloads.rights:Rights",)}

MUTATIONS = (
    Mutation(
        "rights-at-the-door-only",
        "access",
        "A right is not looked at again when the command is applied.",
        (
            Edit(
                "machine.execution:Execution._carry_out",
                "self._access.check(command, envelope.identity, envelope.credential)",
                "pass",
            ),
        ),
        within=10,
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "revoked-credential-works",
        "access",
        "A credential that was revoked is good for as long as its identity is there.",
        (
            Edit(
                "machine.access.changes:Changes.delete_credential",
                "self._ledger.delete(self.credentials, command.credential)",
                "pass",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "prefix-but-its-last-letter",
        "access",
        "A rule is about all names that begin nearly as it says.",
        (
            Edit(
                "machine.access.access:reach_of",
                "key = rule.kind, rule.prefix",
                "key = rule.kind, rule.prefix[:-1]",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "last-admin-goes",
        "access",
        "The last who may change access loses that right.",
        (
            Edit(
                "machine.access.changes:Changes._keep_an_admin",
                "if not self._access.begun:",
                "if True:",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "wait-outlives-its-right",
        "access",
        "Who waits for a lock gets it, though he may not have it any more.",
        (
            Edit(
                "machine.access.revocation:EndedRights.refusal",
                "if not self._access.begun:",
                "if True:",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "answer-not-looked-at-again",
        "access",
        "A door answers a read by the rights that it knew when it was asked.",
        (Edit("server.api.auth:Auth.answered", "elif reads(route):", "elif False:"),),
        within=20,
        base="access",
        focus={**_RIGHTS, "load": 200.0},
    ),
)
