"""What `raftcoord tx` says about a run with a row in the application's database; see `Saga(db=)`.

Such a run has built-in participants, which only update that row. The program does not declare them,
so they are shown only while the run is held up by one, and then with an explanation. The console's
`runs.js` has the same rules.
"""

from collections.abc import Mapping
from typing import Any, Final

from raftcoord.shared.saga_hooks import GATE, RECORD

Record = Mapping[str, Any]
BUILT_IN: Final = {
    GATE: "built in, updates the run's row",
    RECORD: "built in, records the commit in the run's row",
}
"""The explanation of each built-in participant."""


def has_row(record: Record) -> bool:
    """Return whether a run has a row. A shrunk run may not tell."""
    return GATE in record["participants"]


def explained(name: str) -> str:
    """Return a participant's name, with its explanation if it is built in."""
    return f"{name} [{BUILT_IN[name]}]" if name in BUILT_IN else name
