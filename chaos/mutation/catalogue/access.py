"""Mutations of access control."""

from typing import Any

from chaos.mutation.focus import CUTS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Edit

_RIGHTS: dict[str, Any] = {**CUTS, "workloads": ("chaos.workloads.rights:Rights",)}

MUTATIONS = (
    Mutation(
        "rights-at-the-door-only",
        "access",
        "Permissions are not rechecked when a command is applied.",
        (
            Edit(
                "machine.execution:Executor._run_commands",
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
        "A revoked credential stays valid while its identity exists.",
        (
            Edit(
                "machine.access.changes:AccessChanges.delete_credential",
                "self._store.delete(self.credentials, command.credential)",
                "pass",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "prefix-but-its-last-letter",
        "access",
        "A rule ignores the last character of its prefix.",
        (
            Edit(
                "machine.access.access:index_rules",
                "prefix = rule.prefix",
                "prefix = rule.prefix[:-1]",
            ),
        ),
        base="access",
        focus=_RIGHTS,
    ),
    Mutation(
        "last-admin-goes",
        "access",
        "The last administrator can lose the right to manage access.",
        (
            Edit(
                "machine.access.changes:AccessChanges._require_remaining_admin",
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
        "A waiter is granted a lock after losing permission for it.",
        (
            Edit(
                "machine.access.revocation:Revocation.refusal",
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
        "Permissions are not rechecked when a read completes.",
        (Edit("server.handling.auth:Auth.check_response", "elif is_read(route):", "elif False:"),),
        within=20,
        base="access",
        focus={**_RIGHTS, "load": 200.0},
    ),
)
