"""
The manual's generated sections are up to date, and cover every option and limit.

After an intended change, ``pytest tests/docs --rewrite-docs`` regenerates them.
"""

import re
import sys

import click
import pytest
from tests.docs.bounds import BOUNDS, INTERNAL, PLACEHOLDER
from tests.docs.commands import SUBCOMMANDS
from tests.docs.documents import ROOT, documents
from tests.docs.generated import GENERATORS, GeneratedSection, generated_sections, rewrite_section

SECTIONS = [section for document in documents() for section in generated_sections(document)]


@pytest.mark.parametrize(
    "section", [pytest.param(section, id=section.name) for section in SECTIONS]
)
def test_a_generated_section_is_up_to_date(
    section: GeneratedSection, request: pytest.FixtureRequest
) -> None:
    if section.name == "metrics" and sys.platform != "linux":
        pytest.skip("the metrics of a process need Linux")
    text = GENERATORS[section.name]()

    if section.text != text and request.config.getoption("--rewrite-docs", default=False):
        rewrite_section(section, text)
        pytest.skip(f"{section.name} in {section.document} was rewritten: run this again")
    assert section.text == text, "after a wanted change: pytest tests/docs --rewrite-docs"


def test_every_generated_section_appears_exactly_once() -> None:
    assert sorted(section.name for section in SECTIONS) == sorted(GENERATORS)


@pytest.mark.parametrize("name", sorted(SUBCOMMANDS))
def test_every_option_has_help_text(name: str) -> None:
    context = click.Context(SUBCOMMANDS[name])
    for option in SUBCOMMANDS[name].params:
        if isinstance(option, click.Option):
            record = option.get_help_record(context)
            assert record is None or record[1].partition("[")[0], record


def test_every_bound_is_listed_or_known_to_be_internal() -> None:
    """A new ``*_MAX`` constant belongs in the manual's limits (``BOUNDS``), or in ``INTERNAL``."""
    constants = set()
    layers = "chain client configuration front_end loop machines runtime speed strategies system"
    for layer in layers.split():
        for path in (ROOT / "src/multipaxos" / layer).rglob("*.py"):
            module = ".".join(path.relative_to(ROOT / "src/multipaxos").with_suffix("").parts)
            source = path.read_text(encoding="utf-8")
            names = re.findall(r"^([A-Z]\w*_MAX) = ", source, re.MULTILINE)
            constants |= {f"{module.removesuffix('.__init__')}.{name}" for name in names}
    text = "".join(line for lines in BOUNDS.values() for line in lines)
    listed = {placeholder["constant"] for placeholder in PLACEHOLDER.finditer(text)}

    assert {name.rpartition(".")[2] for name in constants - listed} == INTERNAL
