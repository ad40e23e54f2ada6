"""Forwards commands such as INFO to a server, and adds to the reply what only the proxy knows."""

from collections.abc import Callable
from functools import partial

import hiredis

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    ConnectionState,
    LocalCommand,
)
from multipaxos.front_end.commands.proxy_protocol import FORWARDED_COMMANDS, Question
from multipaxos.front_end.port.client_commands import list_clients
from multipaxos.front_end.port.info import add_client_fields, format_info, parse_info
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.rights import READ_ALL_KEYS
from multipaxos.machines.texts import bytes_of
from multipaxos.proxy.login_context import LoginContext
from multipaxos.proxy.upstream import ServerCall


def is_forwarded(action: Action) -> bool:
    """Tell whether *action* is a command, such as INFO, that the proxy forwards to a server."""
    if not isinstance(action, LocalCommand):
        return False
    return action.name.startswith(FORWARDED_COMMANDS) and not (
        action.name == "CLIENT|LIST" and action.arguments
    )


def forward(
    command: LocalCommand,
    login_context: LoginContext,
    client_state: ConnectionState,
    on_reply: Callable[[resp.Reply], None],
) -> Callable[[], object]:
    """
    Forward the command in *command* to a server. Return a function that cancels the forwarding.

    When the server replies, the proxy adds its own information to the reply, and passes the result
    to *on_reply*.
    """

    def on_outcome(outcome: Outcome) -> None:
        reply = (
            bytes_of(str(outcome.result)) if isinstance(outcome, Chosen) else failure_reply(outcome)
        )
        on_reply(
            reply
            if reply.startswith(b"-")
            else _add_proxy_details(reply, command, login_context, client_state)
        )

    request = [*map(bytes_of, (*command.name.split("|"), *command.arguments))]
    call = ServerCall(
        partial(Question, request=request, resp=client_state.encoding.version), on_outcome
    )
    return partial(login_context.upstream.cancel, login_context.upstream.add(call))


def _add_proxy_details(
    reply: bytes, command: LocalCommand, login_context: LoginContext, client_state: ConnectionState
) -> resp.Reply:
    """Add what the proxy knows to the *reply* of a server."""
    cache, reader = login_context.scripts.cache, hiredis.Reader()
    reader.feed(reply)
    match command.name:
        case "INFO":
            info = add_client_fields(parse_info(reader.gets().decode()), login_context.port)
            return client_state.encoding.verbatim(format_info(info, command.arguments))
        case "SCRIPT|FLUSH":
            cache.clear()
        case "SCRIPT|EXISTS":
            # The proxy can fetch a script from a server only for a user who may read all keys. For
            # any other user, a script exists only if it is in the proxy's cache.
            may_fetch = not client_state.login.rights.refusal_of_rights(READ_ALL_KEYS)
            pairs = zip(command.arguments, reader.gets(), strict=True)
            exists = [
                cache.get(digest.lower()) is not None or (may_fetch and is_on_server)
                for digest, is_on_server in pairs
            ]
            return resp.array([*map(resp.integer, exists)])
        case "CLIENT|LIST":
            lines, own_marker = (
                reader.gets().decode().splitlines(),
                f" laddr={login_context.environment.name} ",
            )
            others = (
                f"{line}\n" for line in lines if " name= " not in line and own_marker not in line
            )
            return client_state.encoding.verbatim(
                list_clients(login_context.port, ()) + "".join(others)
            )
    return reply
