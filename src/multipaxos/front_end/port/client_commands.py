"""
Implements CLIENT LIST, INFO and KILL, in a server or in our Redis proxy.

*port* is the state that all connections to this process's client port share.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import TypeAlias

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, InvalidCommandError
from multipaxos.front_end.port.context import PortContext
from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR, try_parse_int

Filter: TypeAlias = Callable[[ConnectionState], bool]

_FIELDS = {
    "addr": attrgetter("peer_address"),
    "laddr": attrgetter("local_address"),
    "user": attrgetter("login.user"),
}


def list_clients(port: PortContext, arguments: Sequence[str]) -> str:
    """Return the text of the reply to CLIENT LIST. *arguments* must be in lower case."""
    client_states = sorted(port.client_states(), key=attrgetter("connection_id"))
    proxy_clients: list[ConnectionState] = []
    match arguments:
        case ["type", kind]:
            client_states = [*filter(_type_filter(kind), client_states)]
        case ["id", _, *_]:
            ids = {*map(try_parse_int, arguments[1:])}
            if None in ids:
                raise InvalidCommandError("ERR Invalid client ID")
            client_states = [client for client in client_states if client.connection_id in ids]
        case [_, *_]:
            raise InvalidCommandError(SYNTAX_ERROR)
        case _:
            # Proxies report to the server those of their clients that have set a name.
            for by_id in port.named_proxy_clients.values():
                proxy_clients += by_id.values()
    activity = {
        client.request_input.client_state.connection_id: client.client_list_fields()
        for client in port.connections
    }
    lines = [client_line(client, **activity[client.connection_id]) for client in client_states]
    return "".join(f"{line}\n" for line in (*lines, *map(client_line, proxy_clients)))


def describe_client(port: PortContext, client_state: ConnectionState) -> str:
    """Return the text that CLIENT INFO replies with."""
    activity: dict[str, object] = {}
    for connection in port.connections:
        if connection.request_input.client_state.connection_id == client_state.connection_id:
            activity = connection.client_list_fields()
            break
    return f"{client_line(client_state, **activity)}\n"


def client_line(client_state: ConnectionState, **extra_fields: object) -> str:
    """Return a connection's line for CLIENT LIST."""
    flags = "P" if client_state.subscription_count else "N"  # Pub/Sub, or no flag.
    fields = {
        "id": client_state.connection_id,
        "addr": client_state.peer_address,
        "laddr": client_state.local_address,
        "name": client_state.name,
        **extra_fields,
        "flags": flags,
        "db": client_state.database,
        "sub": client_state.channel_count,
        "psub": client_state.pattern_count,
        "ssub": client_state.shard_channel_count,
        "multi": -1,
        "user": client_state.login.user,
        "redir": -1,
        "resp": client_state.encoding.version,
        "lib-name": client_state.library_name,
        "lib-ver": client_state.library_version,
    }
    return " ".join(f"{name}={value}" for name, value in fields.items())


def kill_clients(
    port: PortContext, arguments: Sequence[str], client_state: ConnectionState
) -> resp.Reply:
    """
    Run CLIENT KILL.

    The arguments are either one address, or alternating filter names and filter values.
    """
    is_address = len(arguments) == 1
    arguments = ("addr", *arguments) if is_address else ("skipme", "yes", *arguments)
    if len(arguments) % 2:
        raise InvalidCommandError(SYNTAX_ERROR)
    filter_values = dict(zip(map(str.lower, arguments[::2]), arguments[1::2], strict=True))
    filters = [_parse_filter(name, value, client_state) for name, value in filter_values.items()]
    matching = [
        connection
        for connection in port.connections
        if all(matches(connection.request_input.client_state) for matches in filters)
    ]
    if is_address and not matching:
        raise InvalidCommandError("ERR No such client")
    # Close them later, because the caller may be among them and must get its reply first.
    port.clock.callLater(0, lambda: port.disconnect_gracefully(matching))
    return resp.OK if is_address else resp.integer(len(matching))


def _parse_filter(name: str, value: str, client_state: ConnectionState) -> Filter:
    match name, value.lower():
        case "id", _:
            client_id = try_parse_int(value) or 0
            if client_id < 1:
                raise InvalidCommandError("ERR client-id should be greater than 0")
            return lambda client: client.connection_id == client_id
        case "type", kind:
            return _type_filter(kind)
        case "skipme", "yes" | "no" as skips:
            return lambda client: (
                skips == "no" or client.connection_id != client_state.connection_id
            )
        case _ if name in _FIELDS:
            return lambda client: _FIELDS[name](client) == value
    raise InvalidCommandError(SYNTAX_ERROR)


def _type_filter(kind: str) -> Filter:
    if kind not in ("normal", "pubsub", "master", "replica", "slave"):
        raise InvalidCommandError(f"ERR Unknown client type '{kind}'")

    def has_type(client: ConnectionState) -> bool:
        client_type = "pubsub" if client.subscription_count else "normal"
        return kind == client_type

    return has_type
