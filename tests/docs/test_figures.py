"""
The intervals, limits and line counts in the manual's prose match the code.

The instruments are the tools for testing and study, and the lab is their browser interface.
"Embedding" means running a server inside an application.
"""

import re

import pytest
from tests.docs.documents import ROOT, read

from multipaxos.client.sessions.pool import SESSIONS_MAX
from multipaxos.embedding.supervisor import REMINDER_SECONDS, RESTART_SECONDS
from multipaxos.patroni.health import (
    CHECK_INTERVAL_SECONDS,
    CHECKS_PER_REMINDER,
    PROBE_SECONDS,
    PROBES,
)
from multipaxos.runtime.peers.resolver import RESOLVE_SECONDS

WARNING_SECONDS = CHECKS_PER_REMINDER * (CHECK_INTERVAL_SECONDS + PROBES * PROBE_SECONDS)


@pytest.mark.parametrize(
    "page, phrase",
    [
        ("patroni", f"is repeated every {WARNING_SECONDS:g} s"),
        ("patroni", f"start again every {RESTART_SECONDS:g} s"),
        ("reference/clients", f"at most {SESSIONS_MAX} requests in flight"),
        ("reference/configuration", f"names are resolved every {RESOLVE_SECONDS:g} s"),
        ("reference/embedding", f"It tries every {RESTART_SECONDS:g} s"),
        ("reference/embedding", f"logs the reason every {REMINDER_SECONDS:g} s"),
        ("reference/embedding", f"says so there every {REMINDER_SECONDS:g} s"),
    ],
)
def test_a_documented_number_matches_the_code(page: str, phrase: str) -> None:
    """Other tests patch or import these constants, so they would pass with any value."""
    assert phrase in " ".join(read(f"docs/{page}.md").split())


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
