"""Starts the background process of a server or a proxy, and reaps it."""

import json
import os
from dataclasses import asdict, astuple

# If gevent patches these two later, its versions work only in the main thread.
from os import posix_spawn, waitpid

from multipaxos.joining import background
from multipaxos.joining.directory import LOG
from multipaxos.joining.entries import Entry
from multipaxos.joining.files import client_keys, proxy_passwords
from multipaxos.joining.program import interpreter, module_path
from multipaxos.joining.settings import Settings

NOT_INHERITED = ("MULTIPAXOS_", "NOTIFY_SOCKET", "WATCHDOG_")
"""The server gets no variable that begins like this. Those variables are meant for the program."""


def launch_server(settings: Settings, own: Entry) -> int:
    """Start the server of *own*, and return the id of the child to reap. Raises OSError."""
    return _launch(settings, own)


def launch_proxy(settings: Settings) -> int:
    """Start the replica's proxy, and return the id of the child to reap. Raises OSError."""
    # The library that derives the keys would take a fifth of the proxy's memory.
    derived = {"keys": client_keys(settings), "passwords": proxy_passwords(settings)}
    return _launch(
        settings, settings.me, "proxy", address=settings.proxy_address.endpoint, **derived
    )


def _launch(settings: Settings, own: Entry | None, *role: str, **more: object) -> int:
    order = more | {
        "fingerprint": settings.fingerprint,
        "own": own and astuple(own),
        "entries": [*map(astuple, settings.entries)],
        "secrets": settings.secrets,
        "tuning": settings.tuning,
        "metrics": settings.metrics and asdict(settings.metrics),
    }
    inherited = os.environ.copy().items()
    variables = {name: text for name, text in inherited if not name.startswith(NOT_INHERITED)}
    variables[background.ORDER_VARIABLE] = json.dumps(order)
    variables["PYTHONPATH"] = module_path()
    appending = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    streams = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, str(settings.directory / LOG), appending, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    python = interpreter()
    words = [python, "-P", "-m", background.__name__, str(settings.directory), *role]
    # Popen would wait for a pipe to close, which a worker that is forked meanwhile keeps open.
    return posix_spawn(python, words, variables, file_actions=streams, setsigmask=())


def has_ended(child: int) -> bool:
    """Tell whether the process *child* has ended. If so, it is reaped."""
    try:
        return waitpid(child, os.WNOHANG)[0] != 0
    except ChildProcessError:
        return True  # The program has reaped it, as gunicorn's master does.
