"""Check that the committed reference pages are current."""

import pytest

from tests.project.reference_pages import COMMAND, FOLDER, PAGES, render


@pytest.mark.parametrize("page", PAGES)
def test_generated_page_is_current(page: str) -> None:
    assert (FOLDER / page).read_text(encoding="utf-8") == render(page), f"run {COMMAND}"


def test_python_reference_has_only_generated_pages() -> None:
    assert {f"python/{page.name}" for page in FOLDER.glob("python/*.md")} <= set(PAGES)
