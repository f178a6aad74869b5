"""The sections of the runbook that `test_saga_runbook` follows."""

from tests.project.hosts.steps import steps_under

PAGE = "operate/runbooks.md"
DIAGNOSIS = "Repair a saga"
FAILS = "A step fails"
HANGS = "A step hangs"
UNDO_HANGS = "An undo hangs"
NO_WORKER = "No worker takes a run"
GIVE_UP = "Give up on a run"
LOST = "A run is lost"


def saga_blocks() -> set[tuple[str, str]]:
    """Return the blocks of the page that these tests follow."""
    headings = DIAGNOSIS, FAILS, HANGS, UNDO_HANGS, NO_WORKER, GIVE_UP, LOST
    return {block for each in headings for step in steps_under(PAGE, each) for block in step.blocks}
