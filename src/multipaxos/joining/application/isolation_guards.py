"""
Gives ``python -m unittest`` a private cluster, and refuses the tests that one would mislead.

Under pytest, our plugin has chosen the private cluster before the first ``join``.
"""

import os
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from multipaxos.client.errors import BadArgumentError
from multipaxos.configuration.address import ConfigError
from multipaxos.joining import settings
from multipaxos.joining.application.isolated_pool import refuse_after_tests
from multipaxos.joining.peer_list import Entry
from multipaxos.joining.settings import is_isolated
from multipaxos.system.import_hooks import when_imported

_REAL_DATA = (
    "the tests would reach real data. Run them with 'python -m unittest' or pytest, which give "
    "join a private cluster, or use the app multipaxos.django. To test on the cluster that join "
    f"names, set {settings.ISOLATED_VARIABLE}={settings.NOT_ISOLATED}"
)


class ClusterName(NamedTuple):
    """The arguments of ``join`` that tell clusters apart, or None where they were left out."""

    peers: Any
    me: object
    directory: Path | str | None

    def differs_from(self, other: "ClusterName") -> bool:
        """Return whether both name something that one cluster could not have in common."""
        if None not in (self.peers, other.peers) and self.places != other.places:
            return True
        if self.me != other.me or self.directory is None or other.directory is None:
            return False
        return Path(self.directory).resolve() != Path(other.directory).resolve()

    @property
    def is_on_loopback_in_own_directory(self) -> bool:
        """Whether the program chooses both, as a test does for a cluster of its own."""
        voters = self.voters
        return self.directory is not None and bool(voters) and all(v.is_loopback for v in voters)

    @property
    def voters(self) -> tuple[Entry, ...]:
        """The entries of *peers*; none if it is invalid, which a private cluster tolerates."""
        with suppress(ConfigError):
            return settings.read_entries(self.peers, "peers")
        return ()

    @property
    def places(self) -> set[object]:
        """The voters, whichever name of loopback they have."""
        return {voter.port if voter.is_loopback else voter for voter in self.voters}


class _Names:
    """The clusters that ``join`` was asked for: at import, and in the running test."""

    def __init__(self) -> None:
        self.unittests_test = ""
        self._by_test: dict[str, list[ClusterName]] = {"": []}

    def add(self, name: ClusterName) -> None:
        """Raise BadArgumentError if *name* is another cluster than an earlier one."""
        test = self.unittests_test or os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
        self._by_test = {"": self._by_test[""], test: self._by_test.get(test, [])}
        if any(name.differs_from(earlier) for names in self._by_test.values() for earlier in names):
            raise BadArgumentError(
                "join was given another cluster than before, but tests get one private cluster for "
                "all calls. To use that one, call join without arguments. For a second cluster, "
                "use multipaxos.testing.temporary_store. To let the tests reach the clusters that "
                "they name, set multipaxos_isolate = false for pytest, or "
                f"{settings.ISOLATED_VARIABLE}={settings.NOT_ISOLATED} for unittest"
            )
        self._by_test[test].append(name)


_names = _Names()


def guard_tests(name: ClusterName) -> None:
    """Call this before each ``join``. Raises BadArgumentError or ClosedError."""
    if os.environ.get(settings.ISOLATED_VARIABLE) == settings.NOT_ISOLATED and not is_isolated():
        return
    if is_unittest() and not settings.pytest_directory():
        _isolate_unittest()
    if is_isolated():
        refuse_after_tests()
        _names.add(name)
    elif not (name.is_on_loopback_in_own_directory or "pytest_multipaxos" in sys.modules):
        if is_unittest_running():
            raise BadArgumentError(_REAL_DATA)
        _refuse_later_unittest()


def is_unittest() -> bool:
    """Return whether this process is a run of ``python -m unittest``."""
    return getattr(sys.modules.get("__main__"), "__package__", "") == "unittest"


def is_unittest_running() -> bool:
    """Return whether any program has started unittest's runner, which has no public way to ask."""
    return bool(getattr(sys.modules.get("unittest.signals"), "_results", None))


@cache
def _isolate_unittest() -> None:
    if "multipaxos.django.apps" in sys.modules and is_isolated():
        return  # The app has isolated the tests, whose classes may keep their data.
    from multipaxos.joining.application.isolated_cluster import private_cluster  # noqa: PLC0415 - it imports all recipes

    cluster = private_cluster()
    result_class: Any = sys.modules["unittest"].TestResult
    start_test = result_class.startTest

    def empty_and_start(result: object, test: Any) -> None:
        _names.unittests_test = test.id()
        cluster.reset_if_started()
        start_test(result, test)

    result_class.startTest = empty_and_start
    if is_unittest_running():
        _names.unittests_test = "the first test"


@cache
def _refuse_later_unittest() -> None:
    """Guard a test file that runs itself, which imports the program before it starts unittest."""

    def refuse(*_: object) -> None:
        raise BadArgumentError(_REAL_DATA)

    when_imported("unittest.runner", lambda module: setattr(module.TextTestRunner, "run", refuse))
