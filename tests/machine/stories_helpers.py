"""The paths of the scripted scenarios in `stories/`."""

from pathlib import Path

STORIES = sorted(Path(__file__).with_name("stories").glob("*.txt"))
