"""
Forwards commands such as INFO from our Redis proxy to a server, and adds what only the proxy knows.

These are ``LocalCommand`` actions: a server answers them by itself, without consensus.
"""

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
    """Return whether *action* is a command, such as INFO, that the proxy forwards to a server."""
    if not isinstance(action, LocalCommand):
        return False
    if action.name == "CLIENT|LIST" and action.arguments:
        return False
    return action.name.startswith(FORWARDED_COMMANDS)


def forward(
    command: LocalCommand,
    login_context: LoginContext,
    client_state: ConnectionState,
    on_reply: Callable[[resp.Reply], None],
) -> Callable[[], object]:
    """
    Send *command* to a server, in a ``Question`` message. Return a function that cancels it.

    *login_context* holds the server connection that all clients with the same credentials share.
    When the server replies, the proxy adds its own information to the reply, and passes the result
    to *on_reply*.
    """

    def on_outcome(outcome: Outcome) -> None:
        if isinstance(outcome, Chosen):  # Success.
            reply = bytes_of(str(outcome.result))
        else:
            reply = failure_reply(outcome)
        if not reply.startswith(b"-"):
            reply = _add_proxy_details(reply, command, login_context, client_state)
        on_reply(reply)

    request = [*map(bytes_of, (*command.name.split("|"), *command.arguments))]
    build_message = partial(Question, request=request, resp=client_state.encoding.version)
    call = login_context.upstream.add(ServerCall(build_message, on_outcome))
    return partial(login_context.upstream.cancel, call)


def _add_proxy_details(
    reply: bytes, command: LocalCommand, login_context: LoginContext, client_state: ConnectionState
) -> resp.Reply:
    """Add what the proxy knows to the *reply* of a server."""
    cache = login_context.scripts.cache
    reader = hiredis.Reader()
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
            # List this proxy's clients, and then the named clients that are connected elsewhere.
            lines = reader.gets().decode().splitlines()
            this_proxy = f" laddr={login_context.environment.name} "
            other_clients = "".join(
                f"{line}\n" for line in lines if " name= " not in line and this_proxy not in line
            )
            local_clients = list_clients(login_context.port, ())
            return client_state.encoding.verbatim(local_clients + other_clients)
    return reply
