"""
Generates the operations that the Redis clients perform in one simulation run.

An operation is a series of requests from one client, such as a single command, a pipeline or a
transaction. Operations may use any command, but only a small set of keys, so they conflict often.

Each run picks its own weights for the commands and the operation kinds, so a command that is
frequent in one run may be absent from another.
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
from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.instruments.simulation.workloads.redis import command_generator, scripts
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    RawCommand,
    RedisCommandGenerator,
)
from multipaxos.instruments.simulation.workloads.redis.introspection import (
    DISRUPTIVE_USAGES,
    INTROSPECTION_USAGES,
    generate_introspection,
)
from multipaxos.instruments.simulation.workloads.redis.thresholds import has_default_page_size
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.commands import (
    blocking_pops,
    expiry,
    hashes,
    lists,
    sets,
    sorted_sets,
    stream_groups,
    stream_info,
    streams,
    strings,
)
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS, parse_wait
from multipaxos.machines.declaring.command_parser import SEED_KEYWORD, CommandParser
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS, LOCAL_COMMANDS
from multipaxos.machines.keyspace.databases import database_entries
from multipaxos.machines.keyspace.entries import Entries
from multipaxos.machines.keyspace.injected_arguments import InjectedArguments, inject_arguments
from multipaxos.machines.texts import bytes_of, text_of

T = TypeVar("T")

OPERATION_WEIGHTS: Mapping[str, float] = {
    "alone": 10,  # A single command.
    "series": 2,  # Several requests, each after the previous reply.
    "poll": 2,  # Repeated reads of a key that is about to expire.
    "renew": 1,  # Repeated writes of a key with a TTL.
    "library": 2,  # Commands as the project's client library sends them.
    "pipeline": 3,
    "transaction": 3,
    "watch": 4,  # WATCH and a transaction.
    "script": 5,
    "wait": 3,  # A blocking command.
    "publish": 1,
    "subscribe": 0.4,
    "follow": 0.4,  # WATCH_CHANGES.
    "backup": 0.3,
    "question": 1.5,  # Introspection commands, such as INFO.
    "filling": 2,  # Setup commands, which create data of one type.
    "disturbance": 0.2,  # A disruptive command, such as CLIENT KILL.
    "switch master": 0.08,  # Turns master election on or off.
    "restart": 0.03,
}
"""
The base weight of each operation kind in the random choice. The last four kinds are actions of an
operator rather than of an ordinary client.
"""
WEIGHT_FACTORS = (0, 1, 1, 1, 4)
"""A run multiplies the weight of each operation kind by a factor picked from this list."""
FAMILY_WEIGHT_FACTORS = (0, 0, 1, 1, 8)
"""
For each family of commands, such as the hash commands, a run picks one of these factors. The factor
scales how often the family's commands are generated.
"""

CHANNELS = (b"c1", b"c2")
PATTERNS = (b"c*", b"?1")
WATCH_CHANGES = b"MULTIPAXOS", b"WATCH"
"""The command that streams key changes to a client. Servers offer it; our Redis proxy does not."""
PROPOSE = b"MULTIPAXOS", b"PROPOSE"
"""The command in which our client library sends another command. Only servers offer it."""
BACKUP = b"MULTIPAXOS", b"BACKUP"
"""The command with which a client begins a backup. Only servers offer it."""
NEXT_BACKUP_CHUNK = *BACKUP, b"NEXT"
BACKUP_CHUNKS_MAX = 100
"""The most chunks of a backup that a client requests. It stops sooner if the backup has ended."""
WATCH_START_OFFSETS = (b"0", b"0", b"1", b"10")
"""
The choices for how many links in the past WATCH_CHANGES starts.

When the operation begins, this offset is replaced by the number of that link.
"""
PAUSES_SECONDS = (0.0, 0.0, 0.003, 0.03, 0.2)
"""The choices for how long a client pauses between a reply and its next request."""
TIMEOUTS_SECONDS = (0.003, 0.01, 0.05, 0.3, 2.0)
"""
The choices for the time limit of an operation that has one.

When the limit has passed, the client disconnects, even if it is still waiting for a reply.
"""
TIMEOUT_FRACTION = 0.03
"""
The fraction of operations that have a time limit.

The fraction is higher for operations that block or subscribe: see :func:`generate_operations`.
"""
RACING_CLIENT_FRACTIONS = (0.0, 0.1, 0.3)
"""The choices for the fraction of operations that two clients perform at the same time."""
EXPIRY_FRACTIONS = (0.0, 0.1, 0.5)
"""The choices for the fraction of operations that end by giving one of their keys a TTL."""
TTLS_MILLISECONDS = (30, 300, 60_000, 60_000)
SETUP_PROBABILITY = 0.1
"""The probability that a client first creates fresh data of the type that its command works on."""
SCRIPT_PROBABILITY = 0.15
"""The probability that a request in a pipeline or a transaction is a Lua script."""
ECHO_PROBABILITY = 0.05
"""
The probability that a request in a pipeline or a transaction is an ECHO, if it is not a script.

ECHO tests the order of replies: a server answers it without using the replicated log, but must not
let that answer overtake earlier ones.
"""
PADDING_LENGTHS = (0, 0, 0, 0, 0, 0, 40, 40, 300, 2000)
"""The choices for the number of bytes with which an element or a value is padded."""
FORGED_INTERNAL_ARGUMENTS = tuple(
    inject_arguments(("GET", "key"), injected)[-1].encode()
    for injected in (InjectedArguments(database=1), InjectedArguments(reserve_bytes=2**40))
)
"""
Values that imitate an internal argument, which servers append to a command to record the command's
database or limits.

Clients send these values to test that servers treat them as ordinary data.
"""

COUNTED_CHANNEL = b"counted"
"""The channel whose subscribers are counted at the end of a run. Nothing is published to it."""
FINAL_BLOCKING_REQUESTS = (
    ("subscribe", (b"PSUBSCRIBE", b"c*")),
    ("subscribe", (b"SUBSCRIBE", COUNTED_CHANNEL)),
    ("wait", (b"BLPOP", b"last", b"0")),
)
"""
The blocking and subscribing requests that are sent to each server and proxy after the simulation
has stopped injecting faults. Each entry is a pair: the operation kind, and the request.
"""
FINAL_WRITES = (
    *((verb, channel, b"last") for verb in (b"PUBLISH", b"SPUBLISH") for channel in CHANNELS),
    (b"RPUSH", b"last", *[b"element"] * 5),
)
"""The commands that wake up the clients that have sent FINAL_BLOCKING_REQUESTS."""
_WHOLE_VALUE_READS = (
    "GET",
    "LRANGE 0 -1",
    "HGETALL",
    "SMEMBERS",
    "ZRANGE 0 -1 WITHSCORES",
    "XRANGE - +",
)

_KEY_OPERATION_KINDS = frozenset(
    {"alone", "series", "pipeline", "transaction", "watch", "script", "filling"}
)
"""The operation kinds that work on keys and leave the connection ready for another command."""
_DATA_ARGUMENT_NAMES = frozenset({"value", "element", "member", "field"})
_MACHINE = Dictionary()  # The key-value state machine.


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientOperation(Request):
    """
    The requests that one client sends in one go.

    The inherited field ``command`` holds no real command, only the operation kind, such as "watch".
    """

    pipelines: tuple[tuple[RawCommand, ...], ...] = ()
    """The requests, in groups. A group is sent as a pipeline once the previous one is answered."""
    pause_seconds: float = 0.0
    """The pause between two ``pipelines``."""
    has_racing_client: bool = False
    """Whether a second client performs this operation concurrently, at another server or proxy."""
    database: int = 0
    resp: int = 2  # The version of the Redis protocol.
    is_proxied: bool = False
    user: str = "app"
    """The ACL user, if the servers have users. The user "limited" has fewer permissions."""

    @property
    def kind(self) -> str:
        """The kind of this operation, which is a key of OPERATION_WEIGHTS."""
        return self.command[0]

    @property
    def is_scheduled(self) -> bool:
        """Whether the operation was scheduled before the run, rather than added during it."""
        return self.number > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadProfile:
    """Which commands and operations are frequent. The option ``--focus`` selects a profile."""

    families: tuple[ModuleType, ...] = ()
    """The modules that declare the commands to generate. If empty, any command may be generated."""
    frequent_kinds: tuple[str, ...] = ()
    """The operation kinds whose weights get the largest of the WEIGHT_FACTORS."""
    proxied_fractions: tuple[float, ...] = (0.0, 0.4, 0.4, 1.0)
    """The choices for the fraction of clients that use a proxy."""


WORKLOAD_PROFILES: Mapping[str, WorkloadProfile] = {
    "service": WorkloadProfile(),
    "scripts": WorkloadProfile(
        families=(strings, expiry), frequent_kinds=("script", "watch", "poll", "renew")
    ),
    "collections": WorkloadProfile(families=(lists, hashes, sets, sorted_sets)),
    "waiting": WorkloadProfile(
        families=(lists, blocking_pops),
        frequent_kinds=("wait", "publish", "subscribe"),
        proxied_fractions=(0.0,),
    ),
    "groups": WorkloadProfile(
        families=(streams, stream_groups, stream_info),
        frequent_kinds=("wait",),
        proxied_fractions=(0.0,),
    ),
    "proxy": WorkloadProfile(
        frequent_kinds=("wait", "publish", "subscribe"), proxied_fractions=(1.0,)
    ),
}
"""The workload profiles for Redis clients, by their names in the command-line option --focus."""


def generate_operations(
    requests: Sequence[Request], seed: int, profile: WorkloadProfile
) -> Iterator[ClientOperation]:
    """Yield one random operation for each of the *requests*, due at the same time."""
    rng = Random(f"{seed}/visits")
    weights = {}
    for kind, weight in OPERATION_WEIGHTS.items():
        is_frequent = kind in profile.frequent_kinds
        factor = max(WEIGHT_FACTORS) if is_frequent else rng.choice(WEIGHT_FACTORS)
        weights[kind] = weight * factor
    weights["alone"] = weights["alone"] or 1
    databases = rng.choice(((0,), (0,), (0, 0, 1), (1, 15)))
    proxied_fraction = rng.choice(profile.proxied_fractions)
    if expiry in profile.families:
        expiry_fraction = max(EXPIRY_FRACTIONS)
    else:
        expiry_fraction = rng.choice(EXPIRY_FRACTIONS)
    racing_fraction = rng.choice(RACING_CLIENT_FRACTIONS)
    generator = _OperationGenerator(rng, profile, has_default_page_size=has_default_page_size(seed))
    for request in requests:
        kind = _weighted_choice(rng, weights)
        pipelines = tuple(map(tuple, generator.pipelines(kind)))
        if kind in _KEY_OPERATION_KINDS and rng.random() < expiry_fraction:
            expire_command = generator.expire_command([*chain(*pipelines)])
            pipelines += ((expire_command,),)
        is_idle = kind in ("wait", "subscribe", "follow") and len(pipelines) == 1
        if is_idle:
            timeout_probability = 0.7
        elif kind == "wait":
            timeout_probability = 0.2
        else:
            timeout_probability = TIMEOUT_FRACTION
        has_timeout = rng.random() < timeout_probability
        timeout_seconds = rng.choice(TIMEOUTS_SECONDS) if has_timeout else inf
        pause_seconds = 0.0 if kind in ("poll", "question") else rng.choice(PAUSES_SECONDS)
        can_use_proxy = kind not in ("follow", "library", "backup")
        yield ClientOperation(
            number=request.number,
            at=request.at,
            command=(kind,),
            server_selector=request.server_selector,
            timeout_seconds=timeout_seconds,
            pipelines=pipelines,
            pause_seconds=pause_seconds,
            has_racing_client=kind in _KEY_OPERATION_KINDS and rng.random() < racing_fraction,
            database=rng.choice(databases),
            resp=rng.choice((2, 2, 3)),
            is_proxied=rng.random() < proxied_fraction and can_use_proxy,
            user=rng.choice(("app", "app", "limited")),
        )


def flushes_scripts(operation: ClientOperation) -> bool:
    """Return whether *operation* sends SCRIPT FLUSH."""
    return any(arguments[:2] == (b"SCRIPT", b"FLUSH") for arguments in chain(*operation.pipelines))


def read_all_commands(state: Entries, database: int) -> list[RawCommand]:
    """Return requests that read every key in one *database* of *state*, whatever the key's type."""
    reads = [read.encode().split() for read in _WHOLE_VALUE_READS]
    key_reads = ((name, key, *rest) for key in keys_at(0, state, database) for name, *rest in reads)
    return [(b"KEYS", b"*"), *key_reads]


def keys_at(time: int, state: Entries, database: int) -> list[bytes]:
    """Return the keys in one *database* of *state* that have not expired at *time*."""
    _, keys = _MACHINE.at(time).apply(database_entries(state, database), ("KEYS", "*"))
    assert isinstance(keys, tuple), "that is what KEYS returns"
    return [bytes_of(str(key)) for key in keys]


class _OperationGenerator(RedisCommandGenerator):
    """Generates the commands of one run, and groups them into operations."""

    def __init__(
        self, rng: Random, profile: WorkloadProfile, *, has_default_page_size: bool
    ) -> None:
        self._has_default_page_size = has_default_page_size
        # COMMANDS are the state machine's. Those in COMMAND_TABLE are handled before they reach it.
        data_commands = {name: COMMANDS[name] for name in COMMANDS if name not in COMMAND_TABLE}
        super().__init__(rng, data_commands, time_unit_milliseconds=rng.choice((20, 100, 1000)))
        if profile.families:
            families = [module.__name__ for module in profile.families]
            factors = [factor for factor in FAMILY_WEIGHT_FACTORS if factor > 0]
        else:
            families = [_family(name) for name in data_commands]
            factors = [*FAMILY_WEIGHT_FACTORS]
        weight_factors = {family: rng.choice(factors) for family in families}
        # If every family has got the factor 0, enable all of them.
        base_factor = 0 if any(weight_factors.values()) else 1
        self._weights = [
            weight * (weight_factors.get(_family(name), 0) + base_factor)
            for name, weight in zip(data_commands, self._weights, strict=True)
        ]
        enabled_names = {
            name for name, weight in zip(data_commands, self._weights, strict=True) if weight
        }
        blocking_names = [name for name in BLOCKING_COMMANDS if _can_unblock(name, enabled_names)]
        self._blocking_names = blocking_names or ["BLPOP"]
        self._keys = rng.sample(command_generator.KEYS, rng.choice((1, 2, 4)))
        self._value_count = 0

    def pipelines(self, kind: str) -> Sequence[Sequence[RawCommand]]:  # noqa: C901, PLR0911, PLR0912 - by kind
        """Return the requests for an operation of this *kind*, grouped into pipelines."""
        rng = self.rng
        match kind:
            case "alone":
                return [[command] for command in self._commands(1)]
            case "series":
                return [[self._non_blocking_request()] for _ in range(rng.choice((3, 6)))]
            case "poll":
                return self._poll_expiring_key()
            case "renew":
                key = rng.choice(self._keys)
                return [[(b"PSETEX", key, b"60000", self._new_value())] for _ in range(4)]
            case "library":
                client = b"library-%d" % rng.getrandbits(32)
                first_sent_at_link = b"0"
                numbered = enumerate(self._commands(3), 1)
                return [
                    [(*PROPOSE, client, b"%d" % sequence, first_sent_at_link, *command)]
                    for sequence, command in numbered
                ]
            case "pipeline":
                return [[self._non_blocking_request() for _ in range(rng.choice((2, 3, 8)))]]
            case "transaction":
                return [self._transaction()]
            case "watch":
                return self._watch()
            case "script":
                return self._maybe_with_script_load(self._script())
            case "wait":
                return self._blocking_pipelines()
            case "publish":
                return [[self.command(rng.choice(("PUBLISH", "PUBLISH", "SPUBLISH")))]]
            case "subscribe":
                verb = rng.choice((b"SUBSCRIBE", b"PSUBSCRIBE", b"SSUBSCRIBE"))
                targets = PATTERNS if verb == b"PSUBSCRIBE" else CHANNELS
                return [[(verb, rng.choice(targets))]]
            case "follow":
                keys = rng.choice(((), (), (b"PREFIX", b"q"), (rng.choice(self._keys),)))
                start_offset = rng.choice(WATCH_START_OFFSETS)
                # Start after the last change of that link.
                return [[(*WATCH_CHANGES, start_offset, b"%d" % END_OF_LINK, *keys)]]
            case "backup":
                return [
                    [rng.choice((BACKUP, (*BACKUP, b"STALE")))],
                    *[[NEXT_BACKUP_CHUNK]] * BACKUP_CHUNKS_MAX,
                ]
            case "question":
                return [[command] for command in generate_introspection(self, INTROSPECTION_USAGES)]
            case "disturbance":
                return [generate_introspection(self, DISRUPTIVE_USAGES)[:1]]
            case "filling":
                name = rng.choice(command_generator.SETUP_COMMANDS)[0].decode()
                return [command_generator.setup_commands_for(name)]
            case _:
                return []

    def _commands(self, count: int) -> list[RawCommand]:
        """
        Return *count* random non-blocking commands.

        Sometimes the list begins with extra commands, which create data for the first random one.
        """
        commands = [self._non_blocking_command() for _ in range(count)]
        return [*self._maybe_setup_commands(commands[0], SETUP_PROBABILITY), *commands]

    def _maybe_setup_commands(self, command: RawCommand, probability: float) -> list[RawCommand]:
        """With probability *probability*, return commands that create fresh data for *command*."""
        setup_commands = command_generator.setup_commands_for(command[0].decode())
        if not setup_commands or self.rng.random() >= probability:
            return []
        keys = dict.fromkeys(map(command_generator.setup_key, setup_commands))
        return [(b"DEL", *keys), *setup_commands]

    def _non_blocking_command(self) -> RawCommand:
        while True:
            command = self.command()
            if command[0].decode() not in BLOCKING_COMMANDS or not _is_blocking(command):
                return command

    def _watch(self) -> list[list[RawCommand]]:
        """Return groups of requests: WATCH, perhaps a command on a watched key, then MULTI/EXEC."""
        transaction = self._transaction()
        between = self._non_blocking_command()
        if self.rng.random() < 0.4:
            setup_commands = self._maybe_setup_commands(between, 0.5)
            pipelines = [[(b"WATCH", *self.sample_keys([between]))], [between], transaction]
            return [setup_commands, *pipelines] if setup_commands else pipelines
        watch = [(b"WATCH", *self.sample_keys([*transaction, between]))]
        return self.rng.choice(([watch, transaction], [watch, transaction], [watch + transaction]))

    def _poll_expiring_key(self) -> list[list[RawCommand]]:
        """Return groups of requests that set a key to expire within 30 ms, then read it 5 times."""
        rng = self.rng
        key = rng.choice(self._keys)
        milliseconds = b"%d" % rng.randrange(1, 30)
        read = (b"GET", key)
        script = rng.choice(scripts.SCRIPTS)
        in_script = b"EVAL", script.source, *scripts.eval_arguments([read])
        in_transaction: list[RawCommand] = [(b"MULTI",), read, self._queued_command(), (b"EXEC",)]
        variants: list[list[RawCommand]] = [[read], [in_script], [in_script], in_transaction]
        return [[(b"PSETEX", key, milliseconds, b"1")], *[rng.choice(variants)] * 5]

    def _non_blocking_request(self) -> RawCommand:
        """Return one random request that does not block: a Lua script, an ECHO or any command."""
        return self._maybe_script_or_echo() or self._non_blocking_command()

    def _transaction(self) -> list[RawCommand]:
        # As Redis' manual advises, a script in a transaction uses EVAL, never EVALSHA.
        count = self.rng.choice((1, 2, 3))
        steps = [
            self._maybe_script_or_echo(evalsha_probability=0) or self._queued_command()
            for _ in range(count)
        ]
        return [(b"MULTI",), *steps, (b"EXEC",)]

    def _queued_command(self) -> RawCommand:
        """Return a random command that a transaction may have."""
        while True:
            command = self.command()
            if command[0].decode() not in LOCAL_COMMANDS:
                return command

    def _maybe_script_or_echo(self, evalsha_probability: float = 0.5) -> RawCommand | None:
        """Occasionally return a Lua script or an ECHO. Otherwise return None."""
        if self.rng.random() < SCRIPT_PROBABILITY:
            return self._script(evalsha_probability)
        if self.rng.random() < ECHO_PROBABILITY:
            return b"ECHO", self._new_value()
        return None

    def _maybe_with_script_load(self, call: RawCommand) -> list[list[RawCommand]]:
        """Return *call* as a group of one request. One time in ten, put SCRIPT LOAD before it."""
        load = b"SCRIPT", b"LOAD", scripts.SCRIPTS_BY_SOURCE_OR_DIGEST[call[1]].source
        return [[load], [call]] if self.rng.random() < 0.1 else [[call]]

    def _script(self, evalsha_probability: float = 0.5) -> RawCommand:
        rng = self.rng
        script = rng.choice(scripts.SCRIPTS)
        candidates = self._commands(rng.choice((1, 2, 4)))
        commands = [candidate for candidate in candidates if _is_valid(candidate)]
        # Make some commands use the last string reply, or run only after a string reply.
        for index, command in enumerate(commands[1:], 1):
            ends_with_new_value = command[-1][1:2] == b"#"  # See ``_new_value``.
            if ends_with_new_value and rng.random() < 0.5:
                commands[index] = (*command[:-1], scripts.LAST_STRING)
            if rng.random() < 0.2:
                commands[index] = (scripts.IF_STRING, *commands[index])
        declared_keys = self.sample_keys(commands) if rng.random() < 0.5 else []
        arguments = scripts.eval_arguments(commands, declared_keys)
        suffix = b"_RO" if rng.random() < 0.05 else b""
        if rng.random() < evalsha_probability:
            return b"EVALSHA" + suffix, script.digest, *arguments
        return b"EVAL" + suffix, script.source, *arguments

    def _blocking_pipelines(self) -> list[list[RawCommand]]:
        """Return a blocking command, or the requests of a worker that fills and drains a queue."""
        blocking_command = self._blocking_command()
        setup_commands = self._maybe_setup_commands(blocking_command, probability=0.5)
        if not setup_commands:
            return [[blocking_command]]
        # The worker names only its queue, since a key of another type would fail the command.
        queue = command_generator.setup_key(setup_commands[0])
        keys = {*self._keys, *map(command_generator.setup_key, command_generator.SETUP_COMMANDS)}
        pop = tuple(queue if argument in keys else argument for argument in blocking_command)
        return [setup_commands, [pop], [pop], [pop]]

    def _blocking_command(self) -> RawCommand:
        while True:
            command = self.command(self.rng.choice(self._blocking_names))
            if _is_blocking(command):
                return command

    def expire_command(self, requests: Sequence[RawCommand]) -> RawCommand:
        """Return a PEXPIRE command for a key, if possible one that occurs in *requests*."""
        milliseconds = self.rng.choice(TTLS_MILLISECONDS)
        return b"PEXPIRE", self.sample_keys(requests)[0], b"%d" % milliseconds

    def sample_keys(self, requests: Sequence[RawCommand]) -> list[bytes]:
        """Return one or two keys, if possible among those that *requests* mention."""
        keys = {*self._keys, *map(command_generator.setup_key, command_generator.SETUP_COMMANDS)}
        mentioned_keys = [argument for argument in chain(*requests) if argument in keys]
        return self.rng.choices(mentioned_keys or self._keys, k=self.rng.choice((1, 2)))

    # -- the arguments of a command ----------------------------------------------------------------

    @override
    def command(self, name: str | None = None) -> RawCommand:
        """
        Return a random command, as a client would send it.

        The base class may add the internal option DRAW, which gives a command such as SPOP its
        random number. Remove that option, because the server adds it by itself.
        """
        command = super().command(name)
        return command[:-2] if SEED_KEYWORD.encode() in command[-2:-1] else command

    def _new_value(self) -> bytes:
        """Return a value that no other command of this run has."""
        self._value_count += 1
        return b"v#%d" % self._value_count + b"." * self.rng.choice(PADDING_LENGTHS)

    @override
    def _repetitions(self) -> int:
        return 12 if self.rng.random() < 0.03 else super()._repetitions()

    @override
    def _argument(self, syntax: CommandParser, name: str) -> bytes:
        rng = self.rng
        argument = super()._argument(syntax, name)
        if name == "message" or (name in _DATA_ARGUMENT_NAMES and rng.random() < 0.4):
            is_forged = rng.random() < 0.05
            return rng.choice(FORGED_INTERNAL_ARGUMENTS) if is_forged else self._new_value()
        if argument == b"~" and not self._has_default_page_size:
            # An approximate trim (~) removes whole tree nodes of a stream. This run has changed the
            # node size, so the result could not be predicted. Ask for an exact trim (=) instead.
            return b"="
        if (syntax.name, name) == ("XREAD", "id") and rng.random() < 0.5:
            return b"$"
        if name == "channel":
            return rng.choice(CHANNELS)
        if name == "timeout":
            is_in_seconds = syntax.name not in command_generator.STREAM_COMMANDS
            timeouts = (b"0", b"0.02", b"0.3") if is_in_seconds else (b"0", b"20", b"300")
            return rng.choice(timeouts)
        is_plain_key = name.endswith("key") and name not in command_generator.ARGUMENT_CHOICES
        if is_plain_key and argument in command_generator.KEYS:
            argument = rng.choice(self._keys)
        return argument


def _family(name: str) -> str:
    """Return the name of the module that declares the command *name*."""
    function = COMMANDS[name].function
    return getattr(function, "func", function).__module__


def _can_unblock(blocking_command: str, enabled_names: set[str]) -> bool:
    """Return whether a command in *enabled_names* can wake up *blocking_command*."""
    return any(
        setup_command[0].decode() in enabled_names
        for setup_command in command_generator.setup_commands_for(blocking_command)
    )


def _is_valid(arguments: RawCommand) -> bool:
    # ``dated`` adds a Unix time to the commands that need one. Any time will do here.
    command = _MACHINE.dated(tuple(map(text_of, arguments)), 1)
    return _MACHINE.refusal(command) is None


def _is_blocking(arguments: RawCommand) -> bool:
    return _is_valid(arguments) and parse_wait(tuple(map(text_of, arguments))) is not None


def _weighted_choice(rng: Random, weights: Mapping[T, float]) -> T:
    return rng.choices([*weights], [*weights.values()])[0]
