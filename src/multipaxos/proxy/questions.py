"""Answers the commands that concern no key: some by the proxy itself, and some by a server."""

from collections.abc import Callable
from functools import partial

import hiredis

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.machines.texts import bytes_of
from multipaxos.proxy.account import Account
from multipaxos.proxy.upstream import Call
from multipaxos.runtime.node.rights import READING_ALL
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Ask,
    ConnectionState,
    Propose,
    ReadStale,
    Relayed,
    Watch,
)
from multipaxos.runtime.redis.commands.relayed import FORWARDED, Question
from multipaxos.runtime.redis.port.clients import list_clients
from multipaxos.runtime.redis.port.replies import not_done

ASK_A_SERVER = resp.error("ERR this is a proxy for plain Redis clients: send that to a server")

_OWN = frozenset({"EXEC", "HELLO", "ROLE", "CLIENT|KILL"})


def is_forwarded(action: Action) -> bool:
    """Tell whether *action* is a question for a server."""
    if not isinstance(action, Ask):
        return False
    return action.name.startswith(FORWARDED) and not (action.name == "CLIENT|LIST" and action.words)


def is_refused(action: Action) -> bool:
    """Tell whether *action* makes sense only at one particular server."""
    if isinstance(action, Propose):
        return action.encoding is None
    if isinstance(action, Ask):
        return not (action.name in _OWN or action.name.startswith(FORWARDED))
    return isinstance(action, ReadStale | Watch | Relayed)


def forward(
    asked: Ask, account: Account, caller: ConnectionState, on_reply: Callable[[resp.Reply], None]
) -> Callable[[], object]:
    """Have a server answer; return the function that cancels that."""

    def answered(outcome: Outcome) -> None:
        reply = bytes_of(str(outcome.result)) if isinstance(outcome, Chosen) else not_done(outcome)
        on_reply(reply if reply.startswith(b"-") else _completed(reply, asked, account, caller))

    request = [*map(bytes_of, (*asked.name.split("|"), *asked.words))]
    call = Call(partial(Question, request=request, resp=caller.encoding.version), answered)
    return partial(account.upstream.cancel, account.upstream.add(call))


def _completed(reply: bytes, asked: Ask, account: Account, caller: ConnectionState) -> resp.Reply:
    """Add what the proxy knows to the *reply* of a server."""
    cache, reader = account.scripts.cache, hiredis.Reader()
    reader.feed(reply)
    match asked.name:
        case "SCRIPT|FLUSH":
            cache.clear()
        case "SCRIPT|EXISTS":
            # A user who may not fetch a script must load it here.
            may_fetch = not caller.login.rights.refusal_of_any(READING_ALL)
            pairs = zip(asked.words, reader.gets(), strict=True)
            known = [
                cache.get(one.lower()) is not None or (may_fetch and has) for one, has in pairs
            ]
            return resp.array([*map(resp.integer, known)])
        case "CLIENT|LIST":
            lines, own = reader.gets().decode().splitlines(), f" laddr={account.around.name} "
            others = (f"{line}\n" for line in lines if " name= " not in line and own not in line)
            return caller.encoding.verbatim(list_clients(account, ()) + "".join(others))
    return reply
