"""
The session engine. Sessions expire, and are never evicted.

An outage raises. If it gave an empty session instead, Django would delete the visitor's cookie.

A session is stored under ``django-session/KEY``, as the Unix time of its expiry, a space, and
Django's signed encoding of its data. The time is needed because a time to live stands still while
the cluster is stopped.
"""

import time
from typing import Any

from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError

from multipaxos.django.session_claim import session_claim
from multipaxos.django.stores import store_of

PREFIX = "django-session/"
KEY_LENGTH_MAX = 255
"""A longer cookie names no session. Django's keys have 32 characters."""

_store = store_of("sessions")


class SessionStore(SessionBase):
    """One visitor's session. Django's base class documents the methods."""

    _session_key: str | None

    def load(self) -> dict[str, Any]:
        stored = None
        if _is_valid(self.session_key):
            session_claim.keep()
            stored = _store.get(PREFIX + self.session_key)
        expires_at, _, encoded = (stored or "0").partition(" ")
        if float(expires_at) <= time.time():
            self._session_key = None
            return {}
        session: dict[str, Any] = self.decode(encoded)
        return session

    def exists(self, session_key: str | None) -> bool:
        return _is_valid(session_key) and bool(_store.exists(f"{PREFIX}{session_key}"))

    def create(self) -> None:
        old_key = self._session_key
        self._session_key = self._get_new_session_key()
        try:
            self.save(must_create=True)
        except BaseException:
            self._session_key = old_key  # The visitor must not get a cookie without a session.
            raise
        self.modified = True

    def save(self, must_create: bool = False) -> None:  # noqa: FBT001, FBT002 - Django's signature
        session = self._get_session(no_load=must_create)
        if self.session_key is None:
            self.create()
            return
        session_claim.ensure()
        seconds = self.get_expiry_age()
        is_saved = _store.set(
            PREFIX + self.session_key,
            f"{time.time() + seconds:.3f} {self.encode(session)}",
            nx=must_create,
            xx=not must_create,
            expires_seconds=max(seconds, 1),
        )
        if not is_saved:
            raise CreateError if must_create else UpdateError

    def delete(self, session_key: str | None = None) -> None:
        key = self.session_key if session_key is None else session_key
        if _is_valid(key):
            _store.delete(PREFIX + key)

    @classmethod
    def clear_expired(cls) -> None:
        """Do nothing, because the cluster deletes expired sessions."""


def _is_valid(key: str | None) -> bool:
    return key is not None and len(key) <= KEY_LENGTH_MAX and key.isprintable()
