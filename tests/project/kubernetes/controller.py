"""The decisions of the StatefulSet controller for `podManagementPolicy: Parallel`.

Source: `updateStatefulSet` in pkg/controller/statefulset/stateful_set_control.go, with the default
update strategy and feature gates.
"""

from collections.abc import Mapping
from typing import NamedTuple


class Version(NamedTuple):
    """Differences between Kubernetes versions (kubernetes/kubernetes#119234)."""

    honours_min_ready: bool


VERSIONS = {"1.33": Version(honours_min_ready=False), "1.34": Version(honours_min_ready=True)}


class PodState(NamedTuple):
    """A pod as the controller sees it.

    Attributes:
        updated: whether it was created from the current template.
        ready_for: seconds since it became ready; None if it is unready.
    """

    updated: bool
    ready_for: float | None
    terminating: bool


def reconcile(
    pods: Mapping[int, PodState], replicas: int, min_ready: float, version: Version
) -> tuple[list[int], list[int]]:
    """Return the ordinals of the pods to create, and of those to delete."""
    create = [ordinal for ordinal in range(replicas) if ordinal not in pods]
    delete = [ordinal for ordinal in pods if ordinal >= replicas and not pods[ordinal].terminating]
    needed = min_ready if version.honours_min_ready else 0
    # An update goes down from the highest ordinal, and never looks at the pods below its target.
    for ordinal in reversed(range(replicas)):
        pod = pods.get(ordinal)
        if pod is None or pod.terminating:
            break
        if not pod.updated:
            return create, [*delete, ordinal]
        if pod.ready_for is None or pod.ready_for < needed:
            break
    return create, delete
