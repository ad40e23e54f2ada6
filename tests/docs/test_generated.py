"""What the program knows of itself stands in the documents as it says it."""

import re
import sys

import click
import pytest
from tests.docs.bounds import BOUNDS, INTERNAL, PLACEHOLDER
from tests.docs.commands import SUBCOMMANDS
from tests.docs.documents import ROOT, documents
from tests.docs.generated import GENERATED, Part, parts_in, rewrite_part

PARTS = [part for document in documents() for part in parts_in(document)]


@pytest.mark.parametrize("part", [pytest.param(part, id=part.name) for part in PARTS])
def test_a_generated_part_is_what_the_program_says(
    part: Part, request: pytest.FixtureRequest
) -> None:
    """After a wanted change of the program, ``pytest tests/docs --rewrite-docs`` renews it."""
    if part.name == "metrics" and sys.platform != "linux":
        pytest.skip("the metrics of a process need Linux")
    text = GENERATED[part.name]()

    if part.text != text and request.config.getoption("--rewrite-docs", default=False):
        rewrite_part(part, text)
        pytest.skip(f"{part.name} in {part.document} was rewritten: run this again")
    assert part.text == text, "after a wanted change: pytest tests/docs --rewrite-docs"


def test_every_generated_part_has_one_place() -> None:
    """None is missing, and none stands in two documents."""
    assert sorted(part.name for part in PARTS) == sorted(GENERATED)


@pytest.mark.parametrize("name", sorted(SUBCOMMANDS))
def test_every_option_says_what_it_does(name: str) -> None:
    """In ``--help``, and so in the reference."""
    context = click.Context(SUBCOMMANDS[name])
    for option in SUBCOMMANDS[name].params:
        if isinstance(option, click.Option):
            record = option.get_help_record(context)
            assert record is None or record[1].partition("[")[0], record


def test_every_bound_is_listed_or_known_to_be_internal() -> None:
    """A new constant that bounds something is put into one of the two lists."""
    found = set()
    layers = "chain client configuration front_end loop machines runtime speed strategies system"
    for layer in layers.split():
        for path in (ROOT / "src/multipaxos" / layer).rglob("*.py"):
            module = ".".join(path.relative_to(ROOT / "src/multipaxos").with_suffix("").parts)
            source = path.read_text(encoding="utf-8")
            names = re.findall(r"^([A-Z]\w*_MAX) = ", source, re.MULTILINE)
            found |= {f"{module.removesuffix('.__init__')}.{name}" for name in names}
    text = "".join(line for lines in BOUNDS.values() for line in lines)
    listed = {placeholder["constant"] for placeholder in PLACEHOLDER.finditer(text)}

    assert {name.rpartition(".")[2] for name in found - listed} == INTERNAL
