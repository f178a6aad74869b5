"""Scripted tests: each file in `stories/` covers one rule and includes its expected output.

Each story runs twice: normally, and with a snapshot and restore before every entry.
RAFTCOORD_REWRITE_STORIES=1 rewrites the files; review the changes against docs/reference/api.md.
"""

import os
from pathlib import Path

import pytest

from tests.machine.helpers import check_indexes
from tests.machine.stories_helpers import STORIES
from tests.machine.story import Story


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
@pytest.mark.parametrize("restoring", [False, True], ids=["normal", "restored"])
def test_story(path: Path, restoring: bool) -> None:
    expected = path.read_text()
    story = Story(restoring=restoring)
    actual = story.run(expected)
    check_indexes(story.machine)
    if os.environ.get("RAFTCOORD_REWRITE_STORIES") and not restoring:
        path.write_text(actual)
        return
    assert actual == expected


def test_there_are_stories() -> None:
    assert len(STORIES) >= 17
