"""The middleware, which is Django's only hook that runs in a web server and not in commands."""

from collections.abc import Callable
from typing import Any, NoReturn

from django.core.exceptions import MiddlewareNotUsed

from multipaxos.django import jobs, options
from multipaxos.django.session_claim import session_claim
from multipaxos.django.stores import join_now
from multipaxos.joining.settings import is_isolated


def middleware(get_response: Callable[..., Any]) -> NoReturn:  # noqa: ARG001 - Django passes it
    """
    Join the cluster and start the schedules, when a web server loads the project.

    So a voter runs its server even if it gets no requests. The middleware then removes itself, and
    its position in ``MIDDLEWARE`` does not matter.
    """
    options.require_app()
    if not is_isolated():
        join_now()
        if options.uses_sessions():
            session_claim.keep()
        if options.runs_schedules_in_web_processes():
            jobs.start_all()
    raise MiddlewareNotUsed("it only acts at the start")


middleware.async_capable = True  # type: ignore[attr-defined]
