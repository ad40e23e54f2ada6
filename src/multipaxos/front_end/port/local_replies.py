"""Replies to commands such as HELLO, which a server or our Redis proxy answers by itself."""

from multipaxos.configuration.address import Address
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    ConnectionState,
    InvalidCommandError,
    LocalAction,
    LocalCommand,
    ReadStale,
)
from multipaxos.front_end.commands.redis_commands import (
    REDIS_VERSION,
)
from multipaxos.front_end.port.client_commands import describe_client, kill_clients, list_clients
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.role import Role
from multipaxos.front_end.unexpected_errors import report_unexpected_error

LOCAL_ADMIN_COMMANDS = frozenset(
    {"MULTIPAXOS|RECOVER", "MULTIPAXOS|HANDOVER", "SCRIPT|FLUSH", "CLIENT|KILL", "SLOWLOG|RESET"}
)
"""
The commands that are answered locally and are logged as administrative.

RECOVER forces a recovery after quorum loss, and HANDOVER makes another server the master.
"""
NO_MASTER = Address(host="?", port=0)
"""
The placeholder for the master's address in ROLE, if the server is a replica that knows no master.
"""


def local_reply(
    action: LocalAction, port: PortContext, client_state: ConnectionState
) -> resp.Reply | resp.Chunks:
    """
    Return the reply to *action*, a command that the server or proxy answers by itself.

    The reply is encoded in the RESP version that the client's connection (*client_state*) uses.
    *port* is the state that all client connections share. Its ``back_end`` is the server or proxy.
    """
    if isinstance(action, bytes):
        return action
    is_admin_command = isinstance(action, LocalCommand) and action.name in LOCAL_ADMIN_COMMANDS
    if isinstance(action, LocalCommand) and is_admin_command:
        port.audit_log.log_admin_command(client_state, (*action.name.split("|"), *action.arguments))
    try:
        return _answer(action, port, client_state)
    except InvalidCommandError as error:
        return resp.error(str(error))
    except Exception as error:
        if is_admin_command:
            # The command may be half done, and an ordinary error reply would hide that. Re-raise,
            # so that the connection tells the client that the outcome is unknown.
            raise
        return resp.error(report_unexpected_error(error).text)


def _answer(  # noqa: PLR0911 - a case for each command
    action: LocalCommand | ReadStale, port: PortContext, client_state: ConnectionState
) -> resp.Reply | resp.Chunks:
    match action:
        case LocalCommand("HELLO"):
            return hello_reply(client_state, port.back_end.role())
        case LocalCommand("ROLE"):
            return role_reply(port.back_end.role())
        case LocalCommand("CLIENT|LIST", arguments):
            return client_state.encoding.verbatim(list_clients(port, [*map(str.lower, arguments)]))
        case LocalCommand("CLIENT|INFO"):
            return client_state.encoding.verbatim(describe_client(port, client_state))
        case LocalCommand("CLIENT|KILL", arguments):
            return kill_clients(port, arguments, client_state)
        case LocalCommand(name) if name.startswith("SLOWLOG|"):
            return port.statistics.slow_log.answer(action, client_state)
        case _:
            return port.back_end.answer_locally(action, client_state)


def hello_reply(client_state: ConnectionState, role: Role) -> resp.Reply:
    """Return the reply to HELLO. It claims to be Redis, because that is what clients expect."""
    role_name = "master" if role.is_master else "replica"
    return client_state.encoding.mapping(
        {
            "server": resp.bulk("redis"),
            "version": resp.bulk(REDIS_VERSION),
            "proto": resp.integer(client_state.encoding.version),
            "id": resp.integer(client_state.connection_id),
            "mode": resp.bulk("standalone"),
            "role": resp.bulk(role_name),
            "modules": resp.array([]),
        }
    )


def role_reply(role: Role) -> resp.Reply:
    """Return the reply to ROLE. The offset is the position in the replicated log."""
    if role.is_master:
        return resp.array([resp.bulk("master"), resp.integer(role.link), resp.array([])])
    master = role.master or NO_MASTER
    connection_state = "connected" if role.is_connected else "connect"
    return resp.array(
        [
            resp.bulk("slave"),
            resp.bulk(master.host),
            resp.integer(master.port),
            resp.bulk(connection_state),
            resp.integer(role.link),
        ]
    )
