"""Subscriptions. Clients cannot publish: the only messages are Sentinel's, about a new master."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from multipaxos.configuration.address import Address
from multipaxos.machines.patterns import matcher
from multipaxos.machines.texts import text_of
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Action, Become, ConnectionState, RefusedError
from multipaxos.runtime.redis.commands.command_table import MANY, Entry, Request, Table, entry
from multipaxos.runtime.redis.commands.sentinel import Source, master_of, own_address

SUBSCRIPTIONS_MAX = 128
NAME_CHARACTERS_MAX = 256
"""The limits on a connection's channels and patterns."""
LOOK_SECONDS = 0.1
"""How often the master is looked up for a subscriber."""


def _change(request: Request, *, verb: str) -> Action:
    """Subscribe or unsubscribe, as the *verb* says, and confirm each name."""
    session, is_ending, is_pattern = request.session, "un" in verb, verb.startswith("p")
    if len(request.arguments) > SUBSCRIPTIONS_MAX:
        raise _too_much()
    held = dict.fromkeys(session.patterns if is_pattern else session.channels)
    others = session.subscriptions - len(held)
    confirmations = []
    for name in list(map(text_of, request.arguments)) or list(held):
        if is_ending:
            held.pop(name, None)
        else:
            held[name] = None
        if others + len(held) > SUBSCRIPTIONS_MAX or len(name) > NAME_CHARACTERS_MAX:
            raise _too_much()
        confirmations.append([resp.bulk(name), resp.integer(others + len(held))])
    reply = b"".join(
        _push(session, [resp.bulk(verb), *confirmation])
        for confirmation in confirmations or [[session.encoding.null, resp.integer(others)]]
    )
    names = tuple(held)
    after = replace(session, patterns=names) if is_pattern else replace(session, channels=names)
    return Become(session=after, reply=reply)


def _too_much() -> RefusedError:
    return RefusedError(
        f"REFUSED a connection has at most {SUBSCRIPTIONS_MAX} subscriptions, each of at most "
        f"{NAME_CHARACTERS_MAX} characters"
    )


def _entry(usage: str) -> Entry:
    verb, first, *_ = usage.lower().split()
    return entry(usage, partial(_change, verb=verb), int(first[0] != "["), MANY)


SUBSCRIPTION_COMMANDS: Table = {
    "SUBSCRIBE": _entry("SUBSCRIBE channel [channel ...]"),
    "UNSUBSCRIBE": _entry("UNSUBSCRIBE [channel ...]"),
    "PSUBSCRIBE": _entry("PSUBSCRIBE pattern [pattern ...]"),
    "PUNSUBSCRIBE": _entry("PUNSUBSCRIBE [pattern ...]"),
}
"""The commands and their syntax."""


def check_for_listener(name: str) -> None:
    """Refuse the command *name* unless a subscriber may send it in RESP2."""
    if name not in (*SUBSCRIPTION_COMMANDS, "PING", "QUIT", "RESET"):
        raise RefusedError(
            f"ERR Can't execute '{name.lower()}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / "
            "QUIT / RESET are allowed in this context"
        )


def _push(session: ConnectionState, words: Sequence[resp.Reply]) -> resp.Reply:
    push = resp.array(words)
    return b">" + push[1:] if session.encoding.version >= resp.NEWER_VERSION else push


# -------------------------------------------------------------------------- announcing a new master


class SwitchFeed:
    """
    Announces each new master to a subscriber, in Sentinel's format.

    State: the *master* that was announced last.
    """

    def __init__(
        self,
        source: Source,
        session: Callable[[], ConnectionState],
        *,
        clock: Scheduler,
        may_write: Callable[[], bool],
        write: Callable[[resp.Reply], None],
    ) -> None:
        """Start polling *source*, for the client that has this *session*."""
        self._source = source
        self._session = session
        self._clock = clock
        self._may_write = may_write
        self._write = write
        self._own = own_address(session())
        self._master = master_of(source, self._own)
        self._next_look = clock.callLater(LOOK_SECONDS, self._look)

    def stop(self) -> None:
        """Stop polling."""
        self._next_look.cancel()

    def _look(self) -> None:
        self._next_look = self._clock.callLater(LOOK_SECONDS, self._look)
        old, new = self._master, master_of(self._source, self._own)
        if new != old and self._may_write():
            self._master = new
            for channel, text in _events(self._source.cluster, old=old, new=new).items():
                for message in _messages(self._session(), channel, text):
                    self._write(message)


def _events(cluster: str, *, old: Address, new: Address) -> dict[str, str]:
    """Return the text on each channel. node-redis hears only the second."""
    was, now = f"{old.host} {old.port}", f"{new.host} {new.port}"
    return {
        "+switch-master": f"{cluster} {was} {now}",
        "+slave": f"slave {old.host}:{old.port} {was} @ {cluster} {now}",
    }


def _messages(session: ConnectionState, channel: str, text: str) -> Iterator[resp.Reply]:
    kinds = [("message",)] if channel in session.channels else []
    matching = [("pmessage", pattern) for pattern in session.patterns if matcher(pattern)(channel)]
    for kind in (*kinds, *matching):
        yield _push(session, [resp.bulk(word) for word in (*kind, channel, text)])
