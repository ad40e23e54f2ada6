"""
The pytest plugin.

Every run of pytest loads it, in projects that do not use multipaxos too. So it stands outside the
package, whose name such a project may use for a file of its own, and imports that on first use.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from multipaxos import Value


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keep pytest from recompiling our packages to explain their assertions: it takes a second."""
    # It does that to every package of a distribution with a plugin, and has no public way out.
    marked: set[str] = getattr(pluginmanager.rewrite_hook, "_must_rewrite", set())
    marked -= {"multipaxos", "composable_paxos"}


@pytest.fixture
def multipaxos_store() -> Iterator["Value"]:
    """Give the test a client of an empty multipaxos server of its own."""
    import multipaxos  # noqa: PLC0415 - see above

    if not hasattr(multipaxos, "__path__"):
        pytest.fail(f"{multipaxos.__file__} hides the package multipaxos: rename it", pytrace=False)

    from multipaxos.testing import temporary_store  # noqa: PLC0415

    with temporary_store() as store:
        yield store
