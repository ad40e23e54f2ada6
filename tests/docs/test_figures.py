"""The intervals and counts that the manual promises in its prose are those of the code."""

import pytest
from tests.docs.documents import read

from multipaxos.client.pool import SESSIONS_MAX
from multipaxos.embedding.keeper import REMINDER_SECONDS, RESTART_SECONDS
from multipaxos.patroni.health import CHECKS_PER_REMINDER, PAUSE_SECONDS, PROBE_SECONDS, PROBES
from multipaxos.runtime.peers.resolver import RESOLVE_SECONDS

WARNING_SECONDS = CHECKS_PER_REMINDER * (PAUSE_SECONDS + PROBES * PROBE_SECONDS)


@pytest.mark.parametrize(
    "page, words",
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
def test_a_figure_is_that_of_the_code(page: str, words: str) -> None:
    """The tests of these behaviours change the constants or import them, so any value passes."""
    assert words in " ".join(read(f"docs/{page}.md").split())
