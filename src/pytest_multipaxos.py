"""
The pytest plugin: it keeps tests from real data, and has a fixture with a temporary server.

It redirects ``multipaxos.join()``, with which a program joins its cluster, to a private cluster.
For that it only names a directory. The first ``join``, in this process or in a subprocess, creates
the directory and starts the server.

Every run of pytest loads this plugin, even in projects that do not use multipaxos. Such a project
may have its own module of that name, so the plugin lives outside the package and imports it lazily.
"""

from __future__ import annotations  # pytest 6 does not export the classes in our annotations.

import atexit
import os
import shutil
import sys
import tempfile
from collections.abc import Generator, Iterator
from functools import cached_property
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from multipaxos import Store  # The client class.
    from multipaxos.joining.application.isolated_cluster import IsolatedTestCluster
    from multipaxos.joining.application.supervisor import Supervisor

running_configs: list[pytest.Config] = []
"""The runs of pytest that are under way in this process, and have loaded this plugin in time."""
isolated_directory = ""
"""The directory of the private cluster, which may not exist yet; empty without isolation."""
_isolated_configs: set[pytest.Config] = set()
"""The runs that are using the private cluster."""

_RESET_NOTE = (
    "join() gave this test a private cluster, which was emptied just before it. Store a test's "
    "data in a fixture of function scope. To keep data between tests, in the cluster that join() "
    "names, set multipaxos_isolate = false."
)
"""Pytest shows this with a test that fails."""


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """Add the ini setting ``multipaxos_isolate``, and the option that turns it on."""
    parser.addini(
        "multipaxos_isolate",
        "false: let join() reach the cluster that it names. true: as --multipaxos-isolate",
        type="bool",
        default=None,
    )
    parser.addoption(
        "--multipaxos-isolate",
        action="store_true",
        help="start join()'s private cluster even if no test joins, and use it for commands too",
    )
    # Keep pytest from rewriting the assertions in our packages, which takes a second. It rewrites
    # every package of a distribution with a plugin, and has no public way to opt out.
    packages_to_rewrite: set[str] = getattr(pluginmanager.rewrite_hook, "_must_rewrite", set())
    packages_to_rewrite -= {"multipaxos", "composable_paxos"}


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, None]:
    """Isolate ``join`` before any ``conftest.py``, or pytest-django, imports the program."""
    running_configs.append(early_config)
    early_config.add_cleanup(lambda: running_configs.remove(early_config))
    _isolate(early_config)
    yield


def pytest_configure(config: pytest.Config) -> None:
    """Isolate ``join`` now, if only a ``conftest.py`` has loaded this plugin."""
    _isolate(config)


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """Add the fixtures that empty the test cluster. By now, pytest-django has loaded the apps."""
    if "multipaxos.django.apps" in sys.modules:
        session.config.pluginmanager.register(_django_reset_plugin())
    elif isolated_directory:
        session.config.pluginmanager.register(_ResetPlugin())


def _isolate(config: pytest.Config) -> None:
    """Redirect ``join`` for the rest of this process's life, unless *config* forbids that."""
    global isolated_directory  # noqa: PLW0603 - the package reads it when it is imported
    namespaces = (vars(config.known_args_namespace), vars(config.option))
    has_option = any(namespace.get("multipaxos_isolate") for namespace in namespaces)
    setting = has_option or config.getini("multipaxos_isolate")
    if setting is False:
        return
    if isolated_directory:
        _begin_run(config)
        return
    if _supervisors():
        raise pytest.UsageError(
            "multipaxos: join has run before the plugin, so the tests could reach a real cluster. "
            "Do not import the program from a plugin, or before pytest starts. To use the real "
            "cluster, set multipaxos_isolate = false"
        )
    name = f"multipaxos-{os.getpid()}-{os.urandom(8).hex()}"
    isolated_directory = str(Path(tempfile.gettempdir(), name).resolve())
    _begin_run(config)
    if settings := sys.modules.get("multipaxos.joining.settings"):
        vars(settings)["isolated_directory"] = isolated_directory
    # Python calls this after the program's own handlers, which may use the store.
    atexit.register(_clean_up, os.getpid())
    if setting is True:
        from multipaxos.joining.application.isolated_cluster import private_cluster  # noqa: PLC0415 - see above

        Path(isolated_directory).mkdir(mode=0o700)
        private_cluster()


def _begin_run(config: pytest.Config) -> None:
    """Let this process and its subprocesses use the private cluster until the end of the run."""

    def end_run() -> None:
        _isolated_configs.discard(config)
        if not _isolated_configs:
            os.environ["MULTIPAXOS_ISOLATED"] = "ended"  # The package then refuses to use it.

    _isolated_configs.add(config)
    config.add_cleanup(end_run)
    os.environ["MULTIPAXOS_ISOLATED"] = isolated_directory


def _supervisors() -> list[Supervisor]:
    """Return the threads that keep a server running for this process's calls of ``join``."""
    stores = sys.modules.get("multipaxos.joining.application.stores")
    return [*stores.supervisors.values()] if stores else []


def _clean_up(owner_pid: int) -> None:
    """End the private cluster, if this is the process *owner_pid* and not a forked child."""
    if os.getpid() == owner_pid:
        for supervisor in _supervisors():
            supervisor.stop()
        shutil.rmtree(isolated_directory, ignore_errors=True)


class _ResetPlugin:
    """Empties the private cluster before each test, once some process has joined it."""

    @cached_property
    def _cluster(self) -> IsolatedTestCluster:
        from multipaxos.joining.application.isolated_cluster import IsolatedTestCluster  # noqa: PLC0415

        return IsolatedTestCluster()

    @pytest.fixture(autouse=True)
    def _multipaxos_empty(self, request: pytest.FixtureRequest) -> None:
        if os.access(isolated_directory, os.F_OK):  # Unlike os.path.exists, tests rarely mock this.
            self._cluster.reset()
            request.node.add_report_section("setup", "multipaxos", _RESET_NOTE)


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
def multipaxos_store() -> Iterator[Store]:
    """Give the test a client of an empty multipaxos server of its own."""
    import multipaxos  # noqa: PLC0415 - see above

    if not hasattr(multipaxos, "__path__"):
        pytest.fail(f"{multipaxos.__file__} hides the package multipaxos: rename it", pytrace=False)

    from multipaxos.testing import temporary_store  # noqa: PLC0415

    with temporary_store() as store:
        yield store
