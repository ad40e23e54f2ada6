"""``redis_url``, for libraries that want the URL of a Redis in ``settings.py``."""

import os
import sys
from pathlib import Path
from traceback import walk_stack

from django.conf import settings

from multipaxos.django import isolation
from multipaxos.django.stores import await_start, join_cluster, joined_store
from multipaxos.joining.application import api
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES, is_isolated

BUILD_COMMANDS = ("check", "collectstatic", "compilemessages", "makemessages", "help", "--help")
NO_CLUSTER_HOST = "multipaxos-needs-its-variables-and-no-build-step.invalid"
"""No name under ``.invalid`` resolves, so a client's error shows this one."""

joined_stores: list[object] = []
"""The stores that ``settings.py`` has joined through this module."""


def redis_url(*, database: int = 1, cache_mib: float | None = None) -> str:
    """
    Return a URL like :func:`multipaxos.redis_url`, also while the settings are loading.

    In tests, the URL leads to their private cluster. Without ``MULTIPAXOS_PEERS``, and under build
    commands such as ``collectstatic``, the settings start nothing, and the URL leads nowhere.
    """
    if settings.configured:
        return api.redis_url(joined_store(), database=database, cache_mib=cache_mib)
    command = _management_command()
    if command == "test":
        isolation.isolate()
    isolation.isolate_if_test_program()
    has_cluster = os.environ.get(ENVIRONMENT_VARIABLES["peers"]) and command not in BUILD_COMMANDS
    if not (has_cluster or is_isolated()):
        return f"redis://{NO_CLUSTER_HOST}:6379/{database}"
    joined_stores.append(store := await_start(join_cluster()))
    return api.redis_url(store, database=database, cache_mib=cache_mib)


def _management_command() -> str:
    """Return the command that Django will run once the settings have loaded; or nothing."""
    callers = {frame.f_globals.get("__name__") for frame, _ in walk_stack(None)}
    is_django = "django.core.management" in callers or Path(sys.argv[0]).name == "manage.py"
    return "".join(sys.argv[1:2]) if is_django else ""
