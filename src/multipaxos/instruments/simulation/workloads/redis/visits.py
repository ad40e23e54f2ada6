"""
Generates the requests that the Redis clients send in one simulation (a *run*).

A *visit* is the series of requests that one client sends in one go. The *way* of a visit is its
kind, such as a single command, a pipeline or a transaction. To *draw* is to pick at random.

Visits may use any command, but only a small set of keys, so they conflict often.

Each run draws its own weights for the commands and the ways, so a command that is frequent in one
run may be absent from another.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from math import inf
from random import Random
from types import ModuleType
from typing import TypeVar

from typing_extensions import override

from multipaxos.configuration.limits import END_OF_LINK
from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.instruments.simulation.workloads.redis import declared, scripts
from multipaxos.instruments.simulation.workloads.redis.declared import Drawing, Words
from multipaxos.instruments.simulation.workloads.redis.questions import (
    DISTURBANCES,
    QUESTIONS,
    draw_questions,
)
from multipaxos.instruments.simulation.workloads.redis.thresholds import has_usual_pages
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.commands import (
    blocking_pops,
    hashes,
    lifetimes,
    lists,
    sets,
    sorted_sets,
    stream_groups,
    stream_reports,
    streams,
    strings,
)
from multipaxos.machines.commands.waits import BLOCKING, wait_of
from multipaxos.machines.declaring.syntax import DRAW, Syntax
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.keyspace.additions import Additions, with_additions
from multipaxos.machines.keyspace.databases import entries_of
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.texts import bytes_of, text_of

T = TypeVar("T")

WAYS: Mapping[str, float] = {
    "alone": 10,
    "series": 2,
    "poll": 2,
    "renew": 1,
    "library": 2,
    "pipeline": 3,
    "transaction": 3,
    "watch": 4,
    "script": 5,
    "wait": 3,
    "publish": 1,
    "subscribe": 0.4,
    "follow": 0.4,
    "backup": 0.3,
    "question": 1.5,
    "filling": 2,
    "disturbance": 0.2,
    "upgrade": 0.2,
    "switch master": 0.08,
    "restart": 0.03,
}
"""
The base weight of each kind of visit in the random choice. The last four kinds are actions of an
operator rather than of an ordinary client.
"""
EMPHASES = (0, 1, 1, 1, 4)
"""A run multiplies the weight of each kind of visit by a factor picked from this list."""
FAMILY_EMPHASES = (0, 0, 1, 1, 8)
"""
For each family of commands, such as the hash commands, a run picks one of these factors. The factor
scales how often the family's commands are generated.
"""

CHANNELS, PATTERNS = (b"c1", b"c2"), (b"c*", b"?1")
FOLLOW = b"MULTIPAXOS", b"WATCH"
"""The command with which a client follows the changes of keys. Only servers offer it."""
PROPOSE = b"MULTIPAXOS", b"PROPOSE"
"""The command in which our client library sends another command. Only servers offer it."""
BACKUP = b"MULTIPAXOS", b"BACKUP"
"""The command with which a client begins a backup. Only servers offer it."""
NEXT_PART = *BACKUP, b"NEXT"
PARTS_MAX = 100
"""The most parts of a backup that a client asks for. It stops sooner if the backup has ended."""
LINKS_BACK = (b"0", b"0", b"1", b"10")
"""
The choices for how many entries of the replicated log a following client begins in the past.

When the visit begins, this number is replaced by the index of that entry.
"""
PAUSES_SECONDS = (0.0, 0.0, 0.003, 0.03, 0.2)
"""The choices for how long a client pauses between a reply and its next request."""
PATIENCES_SECONDS = (0.003, 0.01, 0.05, 0.3, 2.0)
"""
The choices for the time limit of an impatient client's visit.

When the limit has passed, the client disconnects, even if it is still waiting for a reply.
"""
LEAVING = 0.03
"""
The fraction of visits whose client is impatient, and so disconnects after a time limit.

Visits that block or subscribe are impatient more often, as set in :func:`draw_visits`.
"""
WITH_TWIN = (0.0, 0.1, 0.3)
"""The choices for the fraction of visits that two clients make at the same time."""
EXPIRING = (0.0, 0.1, 0.5)
"""The choices for the fraction of visits that end by giving one of their keys an expiry."""
LIFETIMES_MILLISECONDS = (30, 300, 60_000, 60_000)
FILLED = 0.1
"""The probability that a client first creates fresh data of the type that its command works on."""
SCRIPTED = 0.15
"""The probability that a request in a pipeline or a transaction is a Lua script."""
ECHOED = 0.05
"""
The probability that a request in a pipeline or a transaction is an ECHO, if it is not a script.

ECHO tests the order of replies: a server answers it without using the replicated log, but must not
let that answer overtake earlier ones.
"""
LENGTHS = (0, 0, 0, 0, 0, 0, 40, 40, 300, 2000)
"""The choices for the number of bytes with which an element or a value is padded."""
FORGERIES = tuple(
    with_additions(("GET", "key"), additions)[-1].encode()
    for additions in (Additions(database=1), Additions(reserve=2**40))
)
"""
Values that imitate an internal argument, which servers append to a command to record the command's
database or limits.

Clients send these values to test that servers treat them as ordinary data.
"""

COUNTED_CHANNEL = b"counted"
"""The channel whose subscribers are counted at the end of a run. Nothing is published to it."""
LAST_WAITS = (
    ("subscribe", (b"PSUBSCRIBE", b"c*")),
    ("subscribe", (b"SUBSCRIBE", COUNTED_CHANNEL)),
    ("wait", (b"BLPOP", b"last", b"0")),
)
"""
The blocking and subscribing requests that are sent to each server and proxy after the simulation
has stopped injecting faults. Each entry is a pair: the kind of visit, and the request.
"""
LAST_WRITES = (
    *((verb, channel, b"last") for verb in (b"PUBLISH", b"SPUBLISH") for channel in CHANNELS),
    (b"RPUSH", b"last", *[b"element"] * 5),
)
"""The commands that wake up the clients that are blocked or subscribed through LAST_WAITS."""
_READING_ALL = "GET", "LRANGE 0 -1", "HGETALL", "SMEMBERS", "ZRANGE 0 -1 WITHSCORES", "XRANGE - +"

_ON_KEYS = frozenset({"alone", "series", "pipeline", "transaction", "watch", "script", "filling"})
"""The kinds of visit that work on keys and leave the connection ready for another command."""
_CONTENTS = frozenset({"value", "element", "member", "field"})
_MACHINE = Dictionary()


@dataclass(frozen=True, slots=True, kw_only=True)
class Visit(Request):
    """
    The requests that one client sends in one go.

    The inherited field ``command`` holds no real command, only the kind of visit, such as "watch".
    """

    rounds: tuple[tuple[Words, ...], ...] = ()
    """The requests, in groups. A group is sent as a pipeline once the previous one is answered."""
    pause_seconds: float = 0.0
    """The pause between two groups of requests in ``rounds``."""
    has_twin: bool = False
    """Whether a second client races this one, with the same visit at another server or proxy."""
    database: int = 0
    resp: int = 2
    is_proxied: bool = False
    user: str = "app"
    """The user that the client logs in as, if the servers have users."""

    @property
    def way(self) -> str:
        """The kind of this visit, which is a key of WAYS."""
        return self.command[0]

    @property
    def is_scheduled(self) -> bool:
        """Whether the visit was planned before the run, rather than added during it."""
        return self.number > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Mix:
    """A workload profile: which commands and visits are frequent. ``--focus`` selects one."""

    families: tuple[ModuleType, ...] = ()
    """The modules that declare the commands to generate. If empty, any command may be generated."""
    ways: tuple[str, ...] = ()
    """The kinds of visit that are made frequent: their weights get the largest of the EMPHASES."""
    proxied: tuple[float, ...] = (0.0, 0.4, 0.4, 1.0)
    """The choices for the fraction of clients that use a proxy."""


MIXES: Mapping[str, Mix] = {
    "service": Mix(),
    "scripts": Mix(families=(strings, lifetimes), ways=("script", "watch", "poll", "renew")),
    "collections": Mix(families=(lists, hashes, sets, sorted_sets)),
    "waiting": Mix(
        families=(lists, blocking_pops),
        ways=("wait", "publish", "subscribe"),
        proxied=(0.0,),
    ),
    "groups": Mix(
        families=(streams, stream_groups, stream_reports),
        ways=("wait",),
        proxied=(0.0,),
    ),
    "proxy": Mix(ways=("wait", "publish", "subscribe"), proxied=(1.0,)),
}
"""The workload profiles for Redis clients, by their names in the command-line option --focus."""


def draw_visits(requests: Sequence[Request], seed: int, mix: Mix) -> Iterator[Visit]:
    """Yield one random visit for each of the *requests*, due at the same time as that request."""
    rng = Random(f"{seed}/visits")
    ways = {
        way: weight * (max(EMPHASES) if way in mix.ways else rng.choice(EMPHASES))
        for way, weight in WAYS.items()
    }
    ways["alone"] = ways["alone"] or 1
    databases = rng.choice(((0,), (0,), (0, 0, 1), (1, 15)))
    proxied = rng.choice(mix.proxied)
    expiring = max(EXPIRING) if lifetimes in mix.families else rng.choice(EXPIRING)
    with_twin = rng.choice(WITH_TWIN)
    visitor = _Visitor(rng, mix, has_usual_pages=has_usual_pages(seed))
    for request in requests:
        way = _weighted(rng, ways)
        rounds = tuple(map(tuple, visitor.rounds(way)))
        if way in _ON_KEYS and rng.random() < expiring:
            rounds += ((visitor.expiry_for([*chain(*rounds)]),),)
        is_idle = way in ("wait", "subscribe", "follow") and len(rounds) == 1
        is_leaving = rng.random() < (0.7 if is_idle else 0.2 if way == "wait" else LEAVING)
        yield Visit(
            number=request.number,
            at=request.at,
            command=(way,),
            server_draw=request.server_draw,
            patience_seconds=rng.choice(PATIENCES_SECONDS) if is_leaving else inf,
            rounds=rounds,
            pause_seconds=0.0 if way in ("poll", "question") else rng.choice(PAUSES_SECONDS),
            has_twin=way in _ON_KEYS and rng.random() < with_twin,
            database=rng.choice(databases),
            resp=rng.choice((2, 2, 3)),
            is_proxied=rng.random() < proxied and way not in ("follow", "library", "backup"),
            user=rng.choice(("app", "app", "limited")),
        )


def flushes_scripts(visit: Visit) -> bool:
    """Tell whether *visit* sends SCRIPT FLUSH."""
    return any(words[:2] == (b"SCRIPT", b"FLUSH") for words in chain(*visit.rounds))


def reading_all(state: Entries, database: int) -> list[Words]:
    """Return requests that read every key in one *database* of *state*, whatever the key's type."""
    reads = [read.encode().split() for read in _READING_ALL]
    each = ((name, key, *rest) for key in keys_at(0, state, database) for name, *rest in reads)
    return [(b"KEYS", b"*"), *each]


def keys_at(time: int, state: Entries, database: int) -> list[bytes]:
    """Return the keys in one *database* of *state* that have not expired at *time*."""
    keys = _MACHINE.at(time).apply(entries_of(state, database), ("KEYS", "*"))[1]
    assert isinstance(keys, tuple), "that is what KEYS returns"
    return [bytes_of(str(key)) for key in keys]


class _Visitor(Drawing):
    """Draws the commands of one run, and the ways to send them."""

    def __init__(self, rng: Random, mix: Mix, *, has_usual_pages: bool) -> None:
        self._has_usual_pages = has_usual_pages
        served = {name: one for name, one in COMMANDS.items() if name not in TABLE}
        super().__init__(rng, served, milliseconds=rng.choice((20, 100, 1000)))
        emphases = {
            family: rng.choice(FAMILY_EMPHASES[2 * bool(mix.families) :])
            for family in [one.__name__ for one in mix.families] or map(_family, served)
        }
        self._weights = [
            weight * (emphases.get(_family(name), 0) + (not any(emphases.values())))
            for name, weight in zip(served, self._weights, strict=True)
        ]
        drawn = {name for name, weight in zip(served, self._weights, strict=True) if weight}
        self._waits = [name for name in BLOCKING if _fills_for(name, drawn)] or ["BLPOP"]
        self._keys = rng.sample(declared.KEYS, rng.choice((1, 2, 4)))
        self._count = 0

    def rounds(self, way: str) -> Sequence[Sequence[Words]]:  # noqa: C901, PLR0911, PLR0912 - by way
        """Return the requests for a visit of the kind *way*, in groups. A group is one pipeline."""
        rng = self.rng
        match way:
            case "alone":
                return [[one] for one in self._commands(1)]
            case "series":
                return [[self._step()] for _ in range(rng.choice((3, 6)))]
            case "poll":
                return self._poll()
            case "renew":
                key = rng.choice(self._keys)
                return [[(b"PSETEX", key, b"60000", self._new_value())] for _ in range(4)]
            case "library":
                client = b"library-%d" % rng.getrandbits(32)
                numbered = enumerate(self._commands(3), 1)
                return [[(*PROPOSE, client, b"%d" % at, b"0", *one)] for at, one in numbered]
            case "pipeline":
                return [[self._step() for _ in range(rng.choice((2, 3, 8)))]]
            case "transaction":
                return [self._transaction()]
            case "watch":
                return self._watch()
            case "script":
                return self._loaded(self._script())
            case "wait":
                return self._waiting()
            case "publish":
                return [[self.command(rng.choice(("PUBLISH", "PUBLISH", "SPUBLISH")))]]
            case "subscribe":
                verb = rng.choice((b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"))
                return [[(verb, rng.choice(PATTERNS if verb == b"PSUBSCRIBE" else CHANNELS))]]
            case "follow":
                keys = rng.choice(((), (), (b"PREFIX", b"q"), (rng.choice(self._keys),)))
                return [[(*FOLLOW, rng.choice(LINKS_BACK), b"%d" % END_OF_LINK, *keys)]]
            case "backup":
                return [[rng.choice((BACKUP, (*BACKUP, b"STALE")))], *[[NEXT_PART]] * PARTS_MAX]
            case "question":
                return [[one] for one in draw_questions(self, QUESTIONS)]
            case "disturbance":
                return [draw_questions(self, DISTURBANCES)[:1]]
            case "filling":
                return [declared.fillings_for(rng.choice(declared.FILLINGS)[0].decode())]
            case _:
                return []

    def _commands(self, count: int) -> list[Words]:
        """
        Return *count* random non-blocking commands.

        Sometimes the list begins with extra commands, which create data for the first random one.
        """
        drawn = [self._never_waiting() for _ in range(count)]
        return [*self._fillings_for(drawn[0], FILLED), *drawn]

    def _fillings_for(self, command: Words, share: float) -> list[Words]:
        """With probability *share*, return commands that create fresh data for *command*."""
        fillings = declared.fillings_for(command[0].decode())
        if not fillings or self.rng.random() >= share:
            return []
        return [(b"DEL", *dict.fromkeys(map(declared.key_of, fillings))), *fillings]

    def _never_waiting(self) -> Words:
        while (command := self.command())[0].decode() in BLOCKING and _waits(command):
            pass
        return command

    def _watch(self) -> list[list[Words]]:
        """Return groups of requests: WATCH, perhaps a command on a watched key, then MULTI/EXEC."""
        transaction, between = self._transaction(), self._never_waiting()
        if self.rng.random() < 0.4:
            fillings = self._fillings_for(between, 0.5)
            rounds = [[(b"WATCH", *self.keys_in([between]))], [between], transaction]
            return [fillings, *rounds] if fillings else rounds
        watch = [(b"WATCH", *self.keys_in([*transaction, between]))]
        return self.rng.choice(([watch, transaction], [watch, transaction], [watch + transaction]))

    def _poll(self) -> list[list[Words]]:
        """Return groups of requests that set a key to expire within 30 ms, then read it 5 times."""
        rng = self.rng
        key, milliseconds = rng.choice(self._keys), b"%d" % rng.randrange(1, 30)
        read, script = (b"GET", key), rng.choice(scripts.SCRIPTS)
        in_script = b"EVAL", script.source, *scripts.arguments_for([read])
        in_transaction: list[Words] = [(b"MULTI",), read, self.command(), (b"EXEC",)]
        ways: list[list[Words]] = [[read], [in_script], [in_script], in_transaction]
        return [[(b"PSETEX", key, milliseconds, b"1")], *[rng.choice(ways)] * 5]

    def _step(self) -> Words:
        """Return one random request that does not block: a Lua script, an ECHO or any command."""
        return self._other_than_command() or self._never_waiting()

    def _transaction(self) -> list[Words]:
        # As Redis' manual advises, a script in a transaction uses EVAL, never EVALSHA.
        count = self.rng.choice((1, 2, 3))
        steps = [self._other_than_command(by_digest=0) or self.command() for _ in range(count)]
        return [(b"MULTI",), *steps, (b"EXEC",)]

    def _other_than_command(self, by_digest: float = 0.5) -> Words | None:
        """
        Occasionally return a Lua script or an ECHO. Otherwise return None.

        *by_digest* is the probability that a script is sent with EVALSHA rather than EVAL.
        """
        if self.rng.random() < SCRIPTED:
            return self._script(by_digest)
        return (b"ECHO", self._new_value()) if self.rng.random() < ECHOED else None

    def _loaded(self, call: Words) -> list[list[Words]]:
        """Return *call* as a group of one request. One time in ten, put SCRIPT LOAD before it."""
        load = b"SCRIPT", b"LOAD", scripts.BY_FIRST_ARGUMENT[call[1]].source
        return [[load], [call]] if self.rng.random() < 0.1 else [[call]]

    def _script(self, by_digest: float = 0.5) -> Words:
        rng, script = self.rng, self.rng.choice(scripts.SCRIPTS)
        given = [one for one in self._commands(rng.choice((1, 2, 4))) if _is_valid(one)]
        for place, command in enumerate(given[1:], 1):
            if b"#" in command[-1][1:2] and rng.random() < 0.5:
                command = (*command[:-1], scripts.LAST_STRING)  # noqa: PLW2901 - it is changed
            given[place] = (scripts.IF_STRING, *command) if rng.random() < 0.2 else command
        arguments = scripts.arguments_for(given, self.keys_in(given) if rng.random() < 0.5 else ())
        suffix = b"_RO" if rng.random() < 0.05 else b""
        if rng.random() < by_digest:
            return b"EVALSHA" + suffix, script.digest, *arguments
        return b"EVAL" + suffix, script.source, *arguments

    def _waiting(self) -> list[list[Words]]:
        """Return a blocking command, or the requests of a worker that fills and drains a queue."""
        wait = self._wait()
        fillings = self._fillings_for(wait, share=0.5)
        if not fillings:
            return [[wait]]
        # The worker names only its queue, since a key of another type would fail the command.
        queue = declared.key_of(fillings[0])
        keys = {*self._keys, *map(declared.key_of, declared.FILLINGS)}
        return [fillings, *[[tuple(queue if word in keys else word for word in wait)]] * 3]

    def _wait(self) -> Words:
        while not _waits(command := self.command(self.rng.choice(self._waits))):
            pass
        return command

    def expiry_for(self, requests: Sequence[Words]) -> Words:
        """Return a PEXPIRE command for a key, if possible one that occurs in *requests*."""
        milliseconds = self.rng.choice(LIFETIMES_MILLISECONDS)
        return b"PEXPIRE", self.keys_in(requests)[0], b"%d" % milliseconds

    def keys_in(self, requests: Sequence[Words]) -> list[bytes]:
        """Return one or two keys, if possible among those that *requests* mention."""
        keys = {*self._keys, *map(declared.key_of, declared.FILLINGS)}
        named = [word for request in requests for word in request if word in keys] or self._keys
        return self.rng.choices(named, k=self.rng.choice((1, 2)))

    # -- the words of a command --------------------------------------------------------------------

    @override
    def command(self, name: str | None = None) -> Words:
        """
        Return a random command, as a client would send it.

        The base class may add the internal option DRAW, which gives a command such as SPOP its
        random number. Remove that option, because the server adds it by itself.
        """
        command = super().command(name)
        return command[:-2] if DRAW.encode() in command[-2:-1] else command

    def _new_value(self) -> bytes:
        """Return a value that no other command of this run has."""
        self._count += 1
        return b"v#%d" % self._count + b"." * self.rng.choice(LENGTHS)

    @override
    def _repetitions(self) -> int:
        return 12 if self.rng.random() < 0.03 else super()._repetitions()

    @override
    def _argument(self, syntax: Syntax, name: str) -> bytes:
        rng, word = self.rng, super()._argument(syntax, name)
        if name == "message" or (name in _CONTENTS and rng.random() < 0.4):
            return rng.choice(FORGERIES) if rng.random() < 0.05 else self._new_value()
        if word == b"~" and not self._has_usual_pages:
            # An approximate trim (~) removes whole tree nodes of a stream. This run has changed the
            # node size, so the result could not be predicted. Ask for an exact trim (=) instead.
            return b"="
        if (syntax.name, name) == ("XREAD", "id") and rng.random() < 0.5:
            return b"$"
        if name == "channel":
            return rng.choice(CHANNELS)
        if name == "timeout":
            is_in_seconds = syntax.name not in declared.ON_STREAMS
            return rng.choice((b"0", b"0.02", b"0.3") if is_in_seconds else (b"0", b"20", b"300"))
        is_plain_key = name.endswith("key") and name not in declared.BY_NAME
        return rng.choice(self._keys) if is_plain_key and word in declared.KEYS else word


def _family(name: str) -> str:
    """Return the name of the module that declares the command *name*."""
    function = COMMANDS[name].function
    return getattr(function, "func", function).__module__


def _fills_for(wait: str, drawn: set[str]) -> bool:
    """Tell whether a command named in *drawn* can wake up the blocking command named *wait*."""
    return any(filling[0].decode() in drawn for filling in declared.fillings_for(wait))


def _is_valid(words: Words) -> bool:
    command = _MACHINE.dated(tuple(map(text_of, words)), 1)
    return _MACHINE.refusal(command) is None


def _waits(words: Words) -> bool:
    return _is_valid(words) and wait_of(tuple(map(text_of, words))) is not None


def _weighted(rng: Random, weights: Mapping[T, float]) -> T:
    return rng.choices([*weights], [*weights.values()])[0]
