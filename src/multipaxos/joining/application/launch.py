"""Starts the background server or Redis proxy of an application that calls ``multipaxos.join``."""

import json
import os
import sys
from dataclasses import asdict, astuple
from pathlib import Path

from multipaxos.joining import background
from multipaxos.joining.directory import LOG_FILE
from multipaxos.joining.generated_files import client_credentials, proxy_passwords
from multipaxos.joining.peer_list import Entry
from multipaxos.joining.python_environment import interpreter, python_path
from multipaxos.joining.settings import JoinSettings
from multipaxos.system.native import native

EXCLUDED_VARIABLE_PREFIXES = ("MULTIPAXOS_", "NOTIFY_SOCKET", "WATCHDOG_", "PYTHONWARNINGS")
"""
These environment variables are meant for the application, so the child does not inherit them.

A filter in PYTHONWARNINGS can name a class of the application, which Python would then import.
"""
PATH_VARIABLE = "MULTIPAXOS_PYTHON_PATH"
"""Holds the child's ``sys.path`` as JSON. PYTHONPATH cannot hold a name that contains a colon."""
RUN_MODULE = (
    "import json, os, runpy, sys; "
    f"sys.path[:0] = json.loads(os.environ.pop('{PATH_VARIABLE}')); "
    "del sys.argv[0]; "
    "runpy.run_module(sys.argv[0], run_name='__main__')"
)
"""A program that sets ``sys.path``, and then acts like ``python -m``."""


def launch_server(settings: JoinSettings, local_entry: Entry) -> int:
    """Start the server for an entry of the peer list; return the pid to reap. Raises OSError."""
    return _launch(settings, local_entry)


def launch_proxy(settings: JoinSettings) -> int:
    """Start the local Redis proxy; return the pid to reap. Raises OSError."""
    # Derive the credentials from the cluster's secret here, because the cryptography library would
    # take a fifth of the proxy's memory.
    credentials = {"keys": client_credentials(settings), "passwords": proxy_passwords(settings)}
    local_entry = settings.me
    address = settings.proxy_address.endpoint
    return _launch(settings, local_entry, "proxy", address=address, **credentials)


def _launch(
    settings: JoinSettings, local_entry: Entry | None, *role: str, **extra_config: object
) -> int:
    launch_config = extra_config | {
        "fingerprint": settings.fingerprint,  # A hash of the settings.
        "own": local_entry and astuple(local_entry),
        "entries": [*map(astuple, settings.entries)],  # The peer list.
        "secrets": settings.secrets,
        "tuning": settings.tuning,  # Server settings, such as timeouts.
        "new_cluster": settings.founding_permission,
        "metrics": settings.metrics and asdict(settings.metrics),
    }
    environment = _inherited_environment()
    environment[background.LAUNCH_CONFIG_VARIABLE] = json.dumps(launch_config)
    environment["PYTHONPATH"] = str(Path(os.__file__).parent)  # In case PYTHONHOME is wrong.
    # Without escapes, a folder's name keeps its bytes even if the child has another encoding.
    environment[PATH_VARIABLE] = json.dumps(python_path(), ensure_ascii=False)
    environment["PYTHONIOENCODING"] = "utf-8"
    # -S skips sitecustomize and .pth files. A monitoring agent uses them to load the application,
    # which would call join, and start another server.
    python = [interpreter(), "-S", "-P", "-c", RUN_MODULE]
    command = [*python, background.__name__, str(settings.directory), *role]
    return native.spawn(command, environment, settings.directory / LOG_FILE)


def _inherited_environment() -> dict[str, str]:
    excluded: tuple[str, ...] = EXCLUDED_VARIABLE_PREFIXES
    if sys.flags.ignore_environment:  # The program runs with -E or -I.
        excluded += ("PYTHON",)
    variables = os.environ.copy().items()
    return {name: value for name, value in variables if not name.startswith(excluded)}
