"""The table ``[options]`` of a configuration: defaults for the options of ``multipaxos server``."""

from dataclasses import dataclass
from pathlib import Path

TRANSPORTS = ("auto", "tcp")
"""How servers reach each other. "auto" uses UDP, and TCP for large messages."""
LOG_FORMATS = ("text", "json")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerDefaults:
    """Each field stands for the option of its name. None leaves that option's own default."""

    state_dir: Path | None = None
    state_machine: str | None = None
    elect_master: bool = False
    quiet: bool = True
    """The traffic shows stored values, so a server prints it only if it is asked to."""
    trusted_network: bool = False
    log_format: str | None = None
    transport: str | None = None
    listen: str | None = None
