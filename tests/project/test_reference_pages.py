"""Check that the committed lists of errors, routes and commands are current."""

import pytest

from tests.project.reference_pages import COMMAND, FOLDER, PAGES, render


@pytest.mark.parametrize("page", PAGES)
def test_generated_page_is_current(page: str) -> None:
    assert (FOLDER / page).read_text(encoding="utf-8") == render(page), f"run {COMMAND}"
