"""
The line counts in README.md and ARCHITECTURE.md match the code.

The instruments are the tools for testing and study, and the lab is their browser interface.
"""

import re

import pytest
from tests.docs.documents import ROOT, read


def count_lines(*folders: str) -> int:
    """Return the number of lines of Python and of web pages below *folders*."""
    files = (path for folder in folders for path in (ROOT / folder).rglob("*"))
    sources = (path for path in files if path.suffix in (".py", ".js", ".css", ".html"))
    return sum(path.read_bytes().count(b"\n") for path in sources)


def test_the_documents_say_how_large_each_part_is() -> None:
    lab = count_lines("src/multipaxos/instruments/lab")
    instruments = count_lines("src/multipaxos/instruments")
    # The replicated log, its protocol extensions, and its optimizations.
    protocol = count_lines(*(f"src/multipaxos/{name}" for name in ("chain", "strategies", "speed")))
    sizes = {
        "all of multi-Paxos in # lines": count_lines("example") - count_lines("example/store"),
        "# for Paxos itself": count_lines("src/composable_paxos"),
        "The lab has # lines": lab,
        "# for the simulator": instruments - lab,
        "The service has # lines": count_lines("src/multipaxos") - instruments,
        "the protocol takes #": protocol,
    }
    text = " ".join((read("README.md") + read("ARCHITECTURE.md")).split())

    for phrase, lines in sizes.items():
        (stated,) = re.findall(phrase.replace("#", r"([\d,]+)"), text)
        assert int(stated.replace(",", "")) == pytest.approx(lines, rel=0.1), phrase
