"""Set-up for all tests: options, a clean environment, garbage collection and coverage tracing."""

import atexit
import gc
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from functools import partialmethod
from typing import Any

import pytest
from click.testing import CliRunner, Result
from hypothesis import HealthCheck, settings

from multipaxos.machines.internal_errors import observers

pytest_plugins = ["harness.virtual.cleanup", "tests.sampling", "tests.time_limit"]

# How busy the machine is must not matter, and everybody who runs a property test tries the same
# examples. A fixture that all examples of a test share is no accident here.
settings.register_profile(
    "multipaxos",
    deadline=None,
    derandomize=True,
    max_examples=100,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)
settings.load_profile("multipaxos")

RAM_DISK = "/dev/shm"  # noqa: S108 - pytest makes a private directory there
"""Holds ``tmp_path`` unless TMPDIR is set. No test cuts the power, so none needs a real disk."""
FREE_BYTES_MIN = 2 * 2**30
OBJECTS_PER_COLLECTION = 1_000_000
"""A test keeps nearly all that it creates until it ends, so a collection within it is wasted."""
TRACER = pytest.StashKey[Any]()


def pytest_configure(config: pytest.Config) -> None:
    """
    Reset what was inherited from the shell, for this process and those that the tests start.

    A shell's background job ignores SIGINT and SIGQUIT, which the tests send. SIGHUP stays ignored
    under ``nohup``, so a test that sends it must reset it. Without bytecode caching, each process
    would compile the whole project again.
    """
    config.addinivalue_line(
        "markers",
        "no_coverage: tries more cases of lines that other tests count (see `make coverage`)",
    )
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGQUIT, signal.SIGTERM, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
        signal.signal(number, signal.SIG_DFL)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    for name in ("CONFIG", "PEERS", "ME", "SECRET", "STATE_DIR", "STOPPED", "TRUSTED_NETWORK"):
        os.environ.pop(f"MULTIPAXOS_{name}", None)  # They may name a cluster with real data.
    # Clients record there that a cluster was re-created, from a backup or after quorum loss.
    os.environ["XDG_STATE_HOME"] = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, os.environ["XDG_STATE_HOME"], ignore_errors=True)
    for name in ("WORKER", "WORKER_COUNT", "TESTRUNUID"):
        os.environ.pop(f"PYTEST_XDIST_{name}", None)  # Some tests start a pytest of their own.
    sys.dont_write_bytecode = False
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    atexit.register(gc.freeze)  # pytest has just looked for garbage.
    if "TMPDIR" not in os.environ and _is_usable_temp_root(RAM_DISK):
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", RAM_DISK)


def _is_usable_temp_root(directory: str) -> bool:
    """Return whether the tests can keep their files in *directory*, and run programs from there."""
    if not os.access(directory, os.W_OK):
        return False
    stats = os.statvfs(directory)
    may_execute = not stats.f_flag & getattr(os, "ST_NOEXEC", 0)
    return may_execute and stats.f_bavail * stats.f_frsize >= FREE_BYTES_MIN


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Undo the umask that importing the library Patroni sets: tests make files for other users."""
    os.umask(umask := os.umask(0o077))
    try:
        return (yield)
    finally:
        os.umask(umask)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """
    Keep the examples of a property test independent of the tests that its worker has run before.

    Hypothesis mixes in constants from all imported modules, and has no public way to fix that set.
    """
    providers = sys.modules.get("hypothesis.internal.conjecture.providers")
    find_constants = getattr(providers, "_get_local_constants", None)
    if find_constants and any(hasattr(item.obj, "hypothesis") for item in items):
        constants = find_constants()
        providers._get_local_constants = lambda: constants  # noqa: SLF001


def pytest_collection_finish() -> None:
    """Exempt the objects of the collected tests from garbage collection, as they stay alive."""
    gc.collect()
    gc.freeze()


def pytest_runtest_logfinish() -> None:
    """Scan the objects of a test once, when they have just become garbage."""
    gc.collect(0)
    gc.set_threshold(OBJECTS_PER_COLLECTION)  # A server in this process may have set its own.


@contextmanager
def _tracing(tracer: Any) -> Iterator[None]:
    before = sys.gettrace()
    sys.settrace(tracer)
    try:
        yield
    finally:
        sys.settrace(before)


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session: pytest.Session) -> Generator[None, object, object]:
    """Let no tracer, such as that of `make coverage`, slow down pytest's work between tests."""
    session.config.stash[TRACER] = sys.gettrace()
    with _tracing(None):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Trace each fixture."""
    with _tracing(request.config.stash[TRACER]):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Trace each test, unless it is marked ``no_coverage``."""
    is_traced = pyfuncitem.get_closest_marker("no_coverage") is None
    with _tracing(pyfuncitem.config.stash[TRACER] if is_traced else None):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable() -> Generator[None, Any, Any]:
    """Some tests print invalid Unicode, which would crash xdist when a worker sends the report."""
    return _escape_surrogates((yield))


def _escape_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode(errors="backslashreplace").decode()
    if isinstance(value, dict):
        return {key: _escape_surrogates(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_escape_surrogates, value))
    return value


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that rewrite golden files. Review the diff before committing it."""
    parser.addoption(
        "--rewrite-scenarios",
        action="store_true",
        help="write what the scenarios do now into their files; then read the difference",
    )
    parser.addoption(
        "--rewrite-digests",
        action="store_true",
        help="write the digests of the simulator's traces as they are now",
    )


@pytest.fixture(autouse=True, scope="session")
def _separate_streams() -> Iterator[None]:
    """Let click 8.1, the oldest that we support, capture stderr apart from stdout."""
    with pytest.MonkeyPatch.context() as patch:
        if hasattr(CliRunner(), "mix_stderr"):
            patch.setattr(
                CliRunner, "__init__", partialmethod(CliRunner.__init__, mix_stderr=False)
            )
            patch.setattr(Result, "output", property(lambda result: result.stdout + result.stderr))
        yield


@pytest.fixture(autouse=True)
def internal_errors() -> Iterator[list[Exception]]:
    """Fail a test in which a server suppressed an exception, unless the test removes it here."""
    suppressed: list[Exception] = []
    observers.append(suppressed.append)
    yield suppressed
    observers.remove(suppressed.append)
    if suppressed:
        raise AssertionError("an exception was contained, which hides a bug") from suppressed[0]


@pytest.fixture
def search_gives_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the linearizability checker give up each search after its first try."""
    search = "multipaxos.instruments.invariants.linearizability.search"
    monkeypatch.setattr(f"{search}.TRIES_MAX", 1)
    # A correct cluster is linearizable in link order, so the search would never start.
    monkeypatch.setattr(f"{search}.is_linearizable_in_link_order", lambda *_: False)
