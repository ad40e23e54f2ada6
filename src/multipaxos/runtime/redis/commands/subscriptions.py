"""Subscriptions. Clients cannot publish: the only messages are Sentinel's, about a new master."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from multipaxos.machines.patterns import names_matching
from multipaxos.machines.texts import text_of
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.node.rights import LOGIN
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Action, Become, ConnectionState, RefusedError
from multipaxos.runtime.redis.commands.command_table import Request, Table
from multipaxos.runtime.redis.commands.sentinel import Source, master_of, own_address

SUBSCRIPTIONS_MAX = 128
NAME_CHARACTERS_MAX = 256
"""The limits on a connection's channels and patterns."""
LOOK_SECONDS = 0.1
"""How often the master is looked up for a subscriber."""
SWITCH, REPLICA = CHANNELS = "+switch-master", "+slave"
"""A new master is announced on both. node-redis hears only the second."""

COMMANDS = Table()


@COMMANDS.serves("SUBSCRIBE channel [channel ...]", "PSUBSCRIBE pattern [pattern ...]", needs=LOGIN)
@COMMANDS.serves("UNSUBSCRIBE [channel ...]", "PUNSUBSCRIBE [pattern ...]", needs=LOGIN)
def _change(request: Request) -> Action:
    """Subscribe or unsubscribe, and confirm each name."""
    session, verb = request.session, request.name.lower()
    is_pattern = verb.startswith("p")
    if len(request.arguments) > SUBSCRIPTIONS_MAX:
        raise _too_much()
    held = dict(session.patterns if is_pattern else session.channels)
    others = session.subscriptions - len(held)
    confirmations = []
    for name in list(map(text_of, request.arguments)) or list(held):
        is_one_more = "un" not in verb and name not in held
        if others + len(held) + is_one_more > SUBSCRIPTIONS_MAX or len(name) > NAME_CHARACTERS_MAX:
            raise _too_much()
        if is_one_more:
            # Patterns are matched now: at a failover, those of all clients would be due at once.
            held[name] = names_matching(name, CHANNELS) if is_pattern else [name]
        elif "un" in verb:
            held.pop(name, None)
        confirmations.append([resp.bulk(name), resp.integer(others + len(held))])
    reply = b"".join(
        _push(session, [resp.bulk(verb), *confirmation])
        for confirmation in confirmations or [[session.encoding.null, resp.integer(others)]]
    )
    after = replace(session, patterns=held) if is_pattern else replace(session, channels=held)
    return Become(session=after, reply=reply)


def _too_much() -> RefusedError:
    return RefusedError(
        f"REFUSED a connection has at most {SUBSCRIPTIONS_MAX} subscriptions, each of at most "
        f"{NAME_CHARACTERS_MAX} characters"
    )


def check_for_listener(name: str) -> None:
    """Refuse the command *name* unless a subscriber may send it in RESP2."""
    if name not in (*COMMANDS, "PING", "QUIT", "RESET"):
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
            cluster = self._source.cluster
            was, now = f"{old.host} {old.port}", f"{new.host} {new.port}"
            self._announce(SWITCH, f"{cluster} {was} {now}")
            self._announce(REPLICA, f"slave {old.host}:{old.port} {was} @ {cluster} {now}")

    def _announce(self, channel: str, text: str) -> None:
        session = self._session()
        kinds = [("message",)] if channel in session.channels else []
        matching = [
            ("pmessage", one) for one, found in session.patterns.items() if channel in found
        ]
        for kind in (*kinds, *matching):
            self._write(_push(session, [resp.bulk(word) for word in (*kind, channel, text)]))
