"""Starts the background process of a server or a proxy."""

import json
import os
from dataclasses import asdict, astuple

from multipaxos.joining import background
from multipaxos.joining.directory import LOG
from multipaxos.joining.entries import Entry
from multipaxos.joining.files import client_keys, proxy_passwords
from multipaxos.joining.program import interpreter, module_path
from multipaxos.joining.settings import Settings
from multipaxos.system.native import native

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
    variables["PYTHONIOENCODING"] = "utf-8"
    words = [interpreter(), "-P", "-m", background.__name__, str(settings.directory), *role]
    return native.spawn(words, variables, settings.directory / LOG)
