"""
The site's lists can be generated, and the generated sections that are checked in are up to date.

After an intended change, ``pytest tests/docs --rewrite-docs`` regenerates those sections.
"""

import posixpath
import re

import click
import pytest
from tests.docs.commands import SUBCOMMANDS
from tests.docs.documents import ROOT, documents, read
from tools.site.generated import GENERATORS, SECTION, fill_sections, list_pages

CHECKED_IN = [document for document in documents() if SECTION.search(read(document))]


@pytest.mark.parametrize("document", CHECKED_IN)
def test_generated_sections_are_up_to_date(document: str, request: pytest.FixtureRequest) -> None:
    text = fill_sections(read(document))

    if read(document) != text and request.config.getoption("--rewrite-docs", default=False):
        (ROOT / document).write_text(text, encoding="utf-8")
        pytest.skip(f"{document} was rewritten: run this again")
    assert read(document) == text, "after a wanted change: pytest tests/docs --rewrite-docs"


def test_every_list_is_generated() -> None:
    """Generating the bounds also looks up each constant that they name."""
    pages = list_pages()
    text = "".join(pages.values())
    checked_in = SECTION.findall("".join(map(read, CHECKED_IN)))

    assert sorted(SECTION.findall(text) + checked_in) == sorted(GENERATORS)
    assert not re.search(r"-->\s*<!-- end", text), "a section is empty"
    for target in re.findall(r"\]\(([\w./-]+)", text):
        path = posixpath.normpath(f"docs/lists/{target}")
        assert path in pages or (ROOT / path).exists(), target


@pytest.mark.parametrize("name", sorted(SUBCOMMANDS))
def test_every_option_has_help_text(name: str) -> None:
    context = click.Context(SUBCOMMANDS[name])
    for option in SUBCOMMANDS[name].params:
        if isinstance(option, click.Option):
            record = option.get_help_record(context)
            assert record is None or record[1].partition("[")[0], record
