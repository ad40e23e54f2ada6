"""Forwards commands such as INFO to a server, and adds to the reply what only the proxy knows."""

from collections.abc import Callable
from functools import partial

import hiredis

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    ConnectionState,
)
from multipaxos.front_end.commands.relayed import FORWARDED, Question
from multipaxos.front_end.port.clients import list_clients
from multipaxos.front_end.port.info import info_in, info_text, with_clients
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.rights import READING_ALL
from multipaxos.machines.texts import bytes_of
from multipaxos.proxy.account import Account
from multipaxos.proxy.upstream import ServerCall


def is_forwarded(action: Action) -> bool:
    """Tell whether *action* is a command, such as INFO, that the proxy forwards to a server."""
    if not isinstance(action, Ask):
        return False
    return action.name.startswith(FORWARDED) and not (action.name == "CLIENT|LIST" and action.words)


def forward(
    asked: Ask, account: Account, caller: ConnectionState, on_reply: Callable[[resp.Reply], None]
) -> Callable[[], object]:
    """
    Forward the command in *asked* to a server. Return a function that cancels the forwarding.

    When the server replies, the proxy adds its own information to the reply, and passes the result
    to *on_reply*.
    """

    def answered(outcome: Outcome) -> None:
        reply = bytes_of(str(outcome.result)) if isinstance(outcome, Chosen) else not_done(outcome)
        on_reply(reply if reply.startswith(b"-") else _completed(reply, asked, account, caller))

    request = [*map(bytes_of, (*asked.name.split("|"), *asked.words))]
    call = ServerCall(partial(Question, request=request, resp=caller.encoding.version), answered)
    return partial(account.upstream.cancel, account.upstream.add(call))


def _completed(reply: bytes, asked: Ask, account: Account, caller: ConnectionState) -> resp.Reply:
    """Add what the proxy knows to the *reply* of a server."""
    cache, reader = account.scripts.cache, hiredis.Reader()
    reader.feed(reply)
    match asked.name:
        case "INFO":
            info = with_clients(info_in(reader.gets().decode()), account.port)
            return caller.encoding.verbatim(info_text(info, asked.words))
        case "SCRIPT|FLUSH":
            cache.clear()
        case "SCRIPT|EXISTS":
            # The proxy can fetch a script from a server only for a user who may read all keys. For
            # any other user, a script exists only if it is in the proxy's cache.
            may_fetch = not caller.login.rights.refusal_of_any(READING_ALL)
            pairs = zip(asked.words, reader.gets(), strict=True)
            known = [
                cache.get(one.lower()) is not None or (may_fetch and has) for one, has in pairs
            ]
            return resp.array([*map(resp.integer, known)])
        case "CLIENT|LIST":
            lines, own = reader.gets().decode().splitlines(), f" laddr={account.around.name} "
            others = (f"{line}\n" for line in lines if " name= " not in line and own not in line)
            return caller.encoding.verbatim(list_clients(account.port, ()) + "".join(others))
    return reply
