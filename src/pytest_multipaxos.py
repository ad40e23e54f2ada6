"""
The pytest plugin: a fixture with a temporary server, and the option ``--multipaxos-isolate``.

That option redirects ``multipaxos.join()``, with which a program joins its cluster, to a test
cluster. The app ``multipaxos.django`` does so without the option.

Every run of pytest loads this plugin, even in projects that do not use multipaxos. Such a project
may have its own module of that name, so the plugin lives outside the package and imports it lazily.
"""

from __future__ import annotations  # pytest 6 does not export the classes in our annotations.

import sys
from collections.abc import Generator, Iterator
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from multipaxos import Value  # The client class.

running_configs: list[pytest.Config] = []
"""The runs of pytest that are under way in this process, and have loaded this plugin in time."""


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add ``--multipaxos-isolate`` and the equivalent ini setting."""
    help_text = "give join() a private cluster in each process, and empty it before each test"
    parser.addoption("--multipaxos-isolate", action="store_true", help=help_text)
    parser.addini("multipaxos_isolate", help_text, type="bool")
    # Keep pytest from rewriting the assertions in our packages, which takes a second. It rewrites
    # every package of a distribution with a plugin, and has no public way to opt out.
    packages_to_rewrite: set[str] = getattr(pluginmanager.rewrite_hook, "_must_rewrite", set())
    packages_to_rewrite -= {"multipaxos", "composable_paxos"}


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, None]:
    """Isolate ``join`` before any ``conftest.py``, or pytest-django, imports the program."""
    running_configs.append(early_config)
    early_config.add_cleanup(lambda: running_configs.remove(early_config))
    if _is_isolation_wanted(early_config):
        from multipaxos import ConfigError  # noqa: PLC0415 - see above
        from multipaxos.joining.isolated_cluster import private_cluster  # noqa: PLC0415

        try:
            private_cluster()
        except ConfigError as error:
            raise pytest.UsageError(f"--multipaxos-isolate: {error}") from None
    yield


def pytest_configure(config: pytest.Config) -> None:
    """Abort if this plugin was loaded too late to isolate ``join``."""
    if _is_isolation_wanted(config) and config not in running_configs:
        raise pytest.UsageError("--multipaxos-isolate: load the plugin with -p pytest_multipaxos")


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """Add the fixtures that empty the test cluster. By now, pytest-django has loaded the apps."""
    if "multipaxos.django.apps" in sys.modules:
        session.config.pluginmanager.register(_django_reset_plugin())
    elif _is_isolation_wanted(session.config):
        session.config.pluginmanager.register(_ResetPlugin())


def _is_isolation_wanted(config: pytest.Config) -> bool:
    namespaces = (vars(config.known_args_namespace), vars(config.option))
    name = "multipaxos_isolate"
    return any(namespace.get(name) for namespace in namespaces) or bool(config.getini(name))


class _ResetPlugin:
    """Empties the test cluster before each test."""

    @pytest.fixture(autouse=True)
    def _multipaxos_empty(self) -> None:
        from multipaxos.joining.isolated_cluster import private_cluster  # noqa: PLC0415

        private_cluster().reset()


def _django_reset_plugin() -> ModuleType:
    """Return a plugin that empties the test cluster, but keeps what a class's set-up has stored."""
    from multipaxos.django.isolation import ClusterCleaner  # noqa: PLC0415

    cleaner = ClusterCleaner()

    @pytest.fixture(autouse=True, scope="class")
    def before_class() -> None:
        cleaner.before_class()  # A test outside any class counts as a class of its own.

    @pytest.fixture(autouse=True)
    def before_test() -> None:
        cleaner.before_test()

    # A module, because pytest warns of a method that is a fixture of a class's scope.
    plugin = ModuleType("multipaxos-django")
    vars(plugin).update(_multipaxos_before_class=before_class, _multipaxos_before_test=before_test)
    return plugin


@pytest.fixture
def multipaxos_store() -> Iterator[Value]:
    """Give the test a client of an empty multipaxos server of its own."""
    import multipaxos  # noqa: PLC0415 - see above

    if not hasattr(multipaxos, "__path__"):
        pytest.fail(f"{multipaxos.__file__} hides the package multipaxos: rename it", pytrace=False)

    from multipaxos.testing import temporary_store  # noqa: PLC0415

    with temporary_store() as store:
        yield store
