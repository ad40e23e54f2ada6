"""The app's stores, which join the cluster at their first use, and report their timeouts."""

from asyncio import get_running_loop
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from typing_extensions import override

from multipaxos import ConfigError
from multipaxos.client import BadArgumentError, NotReachableError, Outcome, Store
from multipaxos.django import isolation, options
from multipaxos.django.outage import OutageDetector
from multipaxos.joining.api import join, start_proxy, supervisor_of
from multipaxos.joining.clients import LazyStore, await_lone_server, open_database, why_unanswered
from multipaxos.joining.local_ports import await_free_ports
from multipaxos.joining.settings import JoinSettings, read_settings
from multipaxos.system.fork_safe_log import log

TIMEOUT_SECONDS = 5.0
"""How long a call waits for the cluster, unless it may miss instead."""


class AppStore(LazyStore):
    """A lazy store that tests cannot use on real data. Its use may raise ImproperlyConfigured."""

    @override
    def open(self) -> Store:
        isolation.refuse_tests_on_real_data()
        return super().open()

    @override
    def execute(self, *command: Any, timeout_seconds: float | None = None) -> Outcome:
        """Run *command* like :meth:`multipaxos.Store.execute`."""
        seconds = self.timeout_seconds if timeout_seconds is None else timeout_seconds
        answer_count = outages.answer_count
        try:
            outcome = super().execute(*command, timeout_seconds=timeout_seconds)
        except NotReachableError as error:
            if outages.answer_count == answer_count:
                outages.record_timeout(seconds, str(error))
            raise
        reason = why_unanswered(outcome)
        if reason is None:
            outages.record_answer()
        elif outages.answer_count == answer_count:
            outages.record_timeout(seconds, reason)
        return outcome


class FailFastStore(AppStore):
    """A store whose calls raise at once during an outage."""

    @override
    def execute(self, *command: Any, timeout_seconds: float | None = None) -> Outcome:
        outages.raise_if_out()
        return super().execute(*command, timeout_seconds=timeout_seconds)


class _ProjectStore(AppStore):
    def __init__(self) -> None:
        super().__init__(self._join)
        self._awaits_server = True
        self._has_warned_of_event_loop = False

    @override
    def execute(self, *command: Any, timeout_seconds: float | None = None) -> Outcome:
        if not self._has_warned_of_event_loop and _is_in_event_loop():
            self._has_warned_of_event_loop = True
            log.warning(
                "multipaxos.django.store was called from async code, and blocks the event loop "
                "until the cluster answers. In an async view, call the store, its dicts and its "
                "atomic functions through sync_to_async"
            )
        return super().execute(*command, timeout_seconds=timeout_seconds)

    def _join(self) -> Store:
        options.require_app()
        isolation.isolate_if_test_program()
        try:
            settings = read_settings()
            await_free_ports(settings)
            joined = join()
        except (BadArgumentError, ConfigError, OSError) as error:
            message = str(error).replace("pass peers, or ", "")
            raise ImproperlyConfigured(f"multipaxos cannot join its cluster: {message}") from None
        self._settings = settings
        if self._awaits_server:
            # Otherwise the first call of a command on a laptop could time out.
            await_lone_server(joined)
        return joined

    def _join_without_waiting(self) -> JoinSettings:
        self._awaits_server = False
        self.open()
        return self._settings


def _is_in_event_loop() -> bool:
    try:
        get_running_loop()
    except RuntimeError:
        return False
    return True


store = _ProjectStore()
"""The project's store, for dicts, atomic functions and recipes. It joins at its first use."""
outages = OutageDetector(probe=LazyStore(lambda: open_database(store, 0)))


def join_now() -> JoinSettings:
    """Join unless this process has joined, and return the settings. It does not wait."""
    return store._join_without_waiting()  # noqa: SLF001 - not for users


def open_part(part: str) -> Store:
    """Return a store with its own connections to the database of *part*, such as "cache"."""
    return open_database(store, options.databases()[part])


def broker_url() -> str:
    """Join, and return the Redis URL of the broker's database, which this process then claims."""
    join_now()
    return start_proxy(supervisor_of(store), options.databases()["broker"], cache_mib=None)
