"""The second undo of a step whose outcome is unknown.

A request that has timed out can still take effect, after its undo has found nothing to undo. So
that undo's success is recorded as a pause, not as an acknowledgement, and the undo is called again
when the pause ends. Meanwhile the nodes name the earlier undos and `on_abort`.

A step with `db=` needs none: its undo leaves a record that rejects the late step.
"""

from raftcoord.client.sagas.backoff import View
from raftcoord.client.sagas.calls import Definition
from raftcoord.shared.saga_hooks import calls_function


def needs_second_undo(definition: Definition, view: View, name: str) -> bool:
    """Return whether another call must follow this undo of a step with an unknown outcome."""
    step = definition.steps.get(name)
    if not definition.settle or step is None or "pause" in view["participants"][name]:
        return False
    return step._db is None and step._has_undo()


def awaited_functions(view: View) -> list[str]:
    """Return the participants of an aborted run whose undo or hook has not succeeded once."""
    return [
        name
        for name, part in view["participants"].items()
        if calls_function(name, "abort") and not part["acked"] and "pause" not in part
    ]


def is_settling(view: View) -> bool:
    """Return whether an unfinished run awaits only a second undo."""
    parts = view.get("participants", {}).values()
    has_pause = view["decision"] == "abort" and any("pause" in part for part in parts)
    return has_pause and not awaited_functions(view)
