"""The middleware, which is Django's only hook that runs when a web server starts."""

import os
import sys
from collections.abc import Callable
from inspect import getclosurevars, isfunction, unwrap
from threading import current_thread
from typing import Any, NoReturn

from asgiref.sync import AsyncToSync
from django.core.exceptions import ImproperlyConfigured, MiddlewareNotUsed
from django.core.handlers.base import BaseHandler
from django.core.management import CommandError

from multipaxos.django import options
from multipaxos.django.scheduling import jobs
from multipaxos.django.session_claim import session_claim
from multipaxos.django.stores import join_now
from multipaxos.joining.settings import is_isolated

LAYERS_MAX = 1000
RELOADER_THREAD = "django-main-thread"
"""The thread in which ``runserver`` loads the project, also with daphne."""


class CannotJoinError(ImproperlyConfigured, CommandError):
    """For a CommandError, ``manage.py`` prints only the message."""


def middleware(get_response: Callable[..., Any]) -> NoReturn:
    """
    Join the cluster and start the schedules and tasks, when a web server loads the project.

    So a voter runs its server even if it gets no requests. The middleware then removes itself, and
    its position in ``MIDDLEWARE`` does not matter.
    """
    options.require_app()
    if not (is_isolated() or _only_renders_pages(_handler_behind(get_response))):
        _join_or_explain()
        if options.uses_sessions():
            session_claim.keep()
        if options.runs_schedules_in_web_processes():
            jobs.start_all(options.task_queues())
    raise MiddlewareNotUsed("it only acts at the start")


middleware.async_capable = True  # type: ignore[attr-defined]


def _join_or_explain() -> None:
    try:
        join_now()
    except ImproperlyConfigured as error:
        if current_thread().name == RELOADER_THREAD:
            # An exception would print a traceback, and leave runserver waiting for a changed file.
            sys.stderr.write(f"Error: {error}\n")
            sys.stderr.flush()
            os._exit(1)
        raise CannotJoinError(error) from None


def _only_renders_pages(handler: BaseHandler | None) -> bool:
    """Return whether *handler* is the test client's or an export's, which no web server calls."""
    if handler is None:
        return False
    is_test_client = any(base.__module__ == "django.test.client" for base in type(handler).__mro__)
    return is_test_client or not callable(handler)


def _handler_behind(get_response: Any) -> BaseHandler | None:
    """
    Return the handler that is loading the middleware; None if another middleware hides it.

    The innermost *get_response* is a method of the handler. By Django's convention, each middleware
    keeps the next one under that name.
    """
    for _ in range(LAYERS_MAX):
        layer = unwrap(get_response)
        if isinstance(owner := getattr(layer, "__self__", None), BaseHandler):
            return owner
        if isfunction(layer):
            get_response = getclosurevars(layer).nonlocals.get("get_response")
        elif isinstance(layer, AsyncToSync):
            get_response = layer.awaitable
        else:
            get_response = getattr(layer, "get_response", None)
        if get_response is None:
            break
    return None
