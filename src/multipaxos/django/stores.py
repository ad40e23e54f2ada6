"""The app's stores, which join the cluster at their first use."""

from django.core.exceptions import ImproperlyConfigured
from typing_extensions import override

from multipaxos.client import BadArgumentError, Value
from multipaxos.django import isolation, options
from multipaxos.joining.api import join, supervisor_of
from multipaxos.joining.clients import LazyStore, await_lone_server, open_database
from multipaxos.joining.settings import JoinSettings, is_isolated

TIMEOUT_SECONDS = 5.0
"""How long a call waits for the cluster, unless it may miss instead."""


class AppStore(LazyStore):
    """A lazy store that tests cannot use on real data. Its use may raise ImproperlyConfigured."""

    @override
    def open(self) -> Value:
        isolation.refuse_tests_on_real_data()
        return super().open()


class _ProjectStore(AppStore):
    def __init__(self) -> None:
        super().__init__(self._join)
        self._awaits_server = True

    def _join(self) -> Value:
        options.require_app()
        isolation.isolate_if_test_program()
        try:
            joined = join()
        except BadArgumentError as error:
            message = str(error).replace("pass peers, or ", "")
            raise ImproperlyConfigured(f"multipaxos cannot join its cluster: {message}") from None
        if self._awaits_server or is_isolated():
            # Otherwise the first call of a test, or of a command on a laptop, could time out.
            await_lone_server(joined)
        return joined

    def _join_without_waiting(self) -> Value:
        self._awaits_server = False
        return self.open()


store = _ProjectStore()
"""The project's store, for dicts, atomic functions and recipes. It joins at its first use."""


def join_now() -> JoinSettings:
    """Join unless this process has joined, and return the settings. It does not wait."""
    return supervisor_of(store._join_without_waiting()).settings  # noqa: SLF001 - not for users


def open_part(part: str, timeout_seconds: float = TIMEOUT_SECONDS) -> Value:
    """Return a store with its own connections to the database of *part*, such as "cache"."""
    joined = store.open()
    return open_database(joined, options.databases()[part], timeout_seconds)
