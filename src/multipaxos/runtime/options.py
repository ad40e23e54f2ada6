"""A server's start-up options."""

import os
import socket
from dataclasses import dataclass, replace
from functools import cache
from ipaddress import ip_address
from pathlib import Path

from multipaxos.composition import strategy_names
from multipaxos.configuration.config import Address, Config
from multipaxos.machines.register import Register
from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.storage.base import SUFFIXES, kind_in

KEEPS_UP = ("sync",)
"""Strategies that stay on: without them, a server whose vote is needed could lag forever."""

HOLD_VARIABLE = "MULTIPAXOS_HOLD_VERSION"
"""Overrides ``hold_version``. Releases up to 0.4.0 refuse that key, but ignore the variable."""
ANSWERS = {"1": True, "true": True, "yes": True, "0": False, "false": False, "no": False}

ALL_ADDRESSES = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - only if the user asks for it


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOptions:
    """
    A server's options, from the command line or from an embedding program.

    *directory* holds its state, and *state* names its state machine. *transport* is "auto", which
    chooses by message size, or "tcp", which sends no datagrams. *listen* overrides the configured
    host, for example with 0.0.0.0, but keeps the ports. *without* removes default strategies and
    *extra* adds others. *log_format* is "text" or "json".

    With *takes_faults*, the lab can inject network faults through standard input. With that or
    *ends_with_input*, the server exits when standard input closes. *is_restored* means that the
    state is an old copy, so the server begins a new life.

    *owns_process* is false for an embedded server. If it is true, the server may save in a thread,
    and read its clients' sockets in batches. What it prints or traces has no effect on that.
    """

    config: Config
    uid: str
    directory: Path
    storage: str = ""
    state: str = Register.kind
    transport: str = "auto"
    is_master: bool = False
    without: tuple[str, ...] = ()
    extra: tuple[str, ...] = ()
    trace: Path | None = None
    metrics: Address | None = None
    listen: str | None = None
    log_format: str = "text"
    is_quiet: bool = False
    is_brief: bool = False
    is_verbose: bool = False
    takes_faults: bool = False
    ends_with_input: bool = False
    is_restored: bool = False
    owns_process: bool = False

    def __post_init__(self) -> None:
        """Without a *storage*, take the kind that holds the server's state, or the usual one."""
        object.__setattr__(self, "storage", self.storage or kind_in(self.directory, self.uid))

    @property
    def peer_address(self) -> Address:
        """
        Where the server listens for peers. Raises NotStartedError if it could not reach them.

        It also sends from there, so the address must have their version of IP.
        """
        configured = self.config.server(self.uid).peer
        if self.listen is None:
            return configured
        listen, versions = ip_address(self.listen), _ip_versions(configured.host)
        if listen.version in versions or not versions:
            return replace(configured, host=self.listen)
        if listen.is_unspecified:
            return replace(configured, host=ALL_ADDRESSES[min(versions)])
        if len(self.config.servers) > 1:
            raise NotStartedError(
                f"--listen {listen} is an IPv{listen.version} address, but the servers use "
                f"IPv{min(versions)}, as in {configured}: name an address of that kind"
            )
        return replace(configured, host=self.listen)

    @property
    def client_address(self) -> Address:
        """Where the server listens for clients."""
        return self._own(self.config.server(self.uid).client)

    @property
    def metrics_address(self) -> Address | None:
        """Where the server serves metrics; the command line overrides the configuration."""
        configured = self.config.server(self.uid).metrics
        return self.metrics or (None if configured is None else self._own(configured))

    @property
    def is_https(self) -> bool:
        """Whether metrics are served over TLS."""
        return self.config.tls is not None and self.config.tls.https

    @property
    def holds_version(self) -> bool:
        """Whether the server holds the chain at its version. Raises NotStartedError."""
        said = os.environ.get(HOLD_VARIABLE, "").strip().lower()
        if said and said not in ANSWERS:
            raise NotStartedError(f"{HOLD_VARIABLE} must be 1 or 0, not {said!r}")
        return ANSWERS.get(said, self.config.hold_version)

    @property
    def strategies(self) -> tuple[str, ...]:
        """The names of its strategies; those in KEEPS_UP cannot be left out."""
        without = tuple(name for name in self.without if name not in KEEPS_UP)
        return strategy_names(master=self.is_master, without=without, extra=self.extra)

    @property
    def state_path(self) -> Path:
        """The path of its state file."""
        return self.directory / f"{self.uid}{SUFFIXES[self.storage]}"

    def _own(self, address: Address) -> Address:
        if self.listen is None:
            return address
        # For TCP, "::" includes IPv4.
        is_everywhere = self.listen == ALL_ADDRESSES[4]
        return replace(address, host=self.peer_address.host if is_everywhere else self.listen)


@cache
def _ip_versions(host: str) -> frozenset[int]:
    """Return the versions of IP in which *host* has an address; none if it cannot be looked up."""
    try:
        found = socket.getaddrinfo(host, None)
    except OSError:
        return frozenset()
    return frozenset(6 if family == socket.AF_INET6 else 4 for family, *_ in found)
