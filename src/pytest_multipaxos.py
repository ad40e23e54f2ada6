"""
The pytest plugin.

Every run of pytest loads it, in projects that do not use multipaxos too. So it stands outside the
package, whose name such a project may use for a file of its own, and imports that on first use.
"""

from __future__ import annotations  # pytest 6 does not export the classes that they name.

from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from multipaxos import Value

_EMPTYING = "multipaxos-isolate"


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add our option."""
    meaning = "give join() a private cluster in each process, and empty it before each test"
    parser.addoption("--multipaxos-isolate", action="store_true", help=meaning)
    parser.addini("multipaxos_isolate", meaning, type="bool")
    # Keep pytest from recompiling our packages to explain their assertions: it takes a second. It
    # does that to every package of a distribution with a plugin, and has no public way out.
    marked: set[str] = getattr(pluginmanager.rewrite_hook, "_must_rewrite", set())
    marked -= {"multipaxos", "composable_paxos"}


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, None]:
    """Isolate ``join`` before any ``conftest.py``, or pytest-django, imports the program."""
    if _is_isolation_wanted(early_config):
        from multipaxos import ConfigError  # noqa: PLC0415 - see above
        from multipaxos.joining.isolated_cluster import IsolatedTestCluster  # noqa: PLC0415

        try:
            early_config.pluginmanager.register(_Emptying(IsolatedTestCluster().reset), _EMPTYING)
        except ConfigError as error:
            raise pytest.UsageError(f"--multipaxos-isolate: {error}") from None
    yield


def pytest_configure(config: pytest.Config) -> None:
    """Refuse to go on if this plugin was loaded too late to isolate ``join``."""
    if _is_isolation_wanted(config) and not config.pluginmanager.has_plugin(_EMPTYING):
        raise pytest.UsageError("--multipaxos-isolate: load the plugin with -p pytest_multipaxos")


def _is_isolation_wanted(config: pytest.Config) -> bool:
    options = vars(config.known_args_namespace), vars(config.option)
    name = "multipaxos_isolate"
    return any(each.get(name) for each in options) or bool(config.getini(name))


class _Emptying:
    def __init__(self, empty: Callable[[], None]) -> None:
        self._empty = empty

    @pytest.fixture(autouse=True)
    def _multipaxos_empty(self) -> None:
        self._empty()


@pytest.fixture
def multipaxos_store() -> Iterator[Value]:
    """Give the test a client of an empty multipaxos server of its own."""
    import multipaxos  # noqa: PLC0415 - see above

    if not hasattr(multipaxos, "__path__"):
        pytest.fail(f"{multipaxos.__file__} hides the package multipaxos: rename it", pytrace=False)

    from multipaxos.testing import temporary_store  # noqa: PLC0415

    with temporary_store() as store:
        yield store
