"""Helpers of `test_stories.py` that other tests also use."""

from pathlib import Path

STORIES = sorted(Path(__file__).with_name("stories").glob("*.txt"))
