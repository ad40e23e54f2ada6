"""Parse the page's requests to a running cluster."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from multipaxos.errors import MultipaxosError
from multipaxos.runtime.peers.faults import NetworkFaults, faults_of

VALUE_LENGTH_MAX = 1_000


class ProcessAction(NamedTuple):
    """
    An action on a process. *states* are those that allow it, and *done* is its confirmation.

    *traced* is the kind of event to record if the server cannot report it itself.
    """

    states: tuple[str, ...]
    done: str
    traced: str | None


ACTIONS: Mapping[str, ProcessAction] = {
    "kill": ProcessAction(("up", "paused"), "killed", "crashed"),
    "restart": ProcessAction(("down",), "started", None),
    "pause": ProcessAction(("up",), "paused", "paused"),
    "resume": ProcessAction(("paused",), "resumed", "resumed"),
}


class RequestError(MultipaxosError, ValueError):
    """That cannot be done; the message says why."""


@dataclass(frozen=True, slots=True)
class ControlProcess:
    """Do one of ACTIONS to *server*."""

    action: str
    server: str


@dataclass(frozen=True, slots=True)
class SetNetworkFaults:
    """Replace the network's faults with *faults*."""

    faults: NetworkFaults


@dataclass(frozen=True, slots=True)
class Propose:
    """Ask *server* to set *value*."""

    server: str
    value: str


Request: TypeAlias = ControlProcess | SetNetworkFaults | Propose


def parse_request(told: Mapping[str, Any], servers: Collection[str]) -> Request:
    """Parse the request *told*. Raises RequestError or FaultLineError."""
    match dict(told):
        case {"action": str() as action, "server": str() as server} if action in ACTIONS:
            return ControlProcess(action, _known(server, servers))
        case {"action": "network", **faults}:
            return SetNetworkFaults(faults_of(faults, servers))
        case {"action": "propose", "server": str() as server, "value": str() as value}:
            if not 0 < len(value) <= VALUE_LENGTH_MAX:
                raise RequestError(f"a value has 1 to {VALUE_LENGTH_MAX:,} characters here")
            return Propose(_known(server, servers), value)
        case _:
            raise RequestError(
                f"an action is one of {', '.join(ACTIONS)}, each of a server; network; or propose, "
                "of a server and a value"
            )


def _known(server: str, servers: Collection[str]) -> str:
    if server not in servers:
        raise RequestError(f"there is no server {server[:60]!r}; there are {', '.join(servers)}")
    return server
