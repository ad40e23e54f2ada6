"""
The fuzzer's input is a *session*: what two clients send to an empty cluster.

A session is stored as one line of JSON per step, with bytes decoded as Latin-1. The fuzzer mutates
whole arguments and steps, so nearly every input gets past the RESP parser.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from itertools import count, groupby
from operator import attrgetter
from random import Random
from typing import NamedTuple, Self

from harness.virtual.request_paths import CALL_ALL_SCRIPT, encode_commands, wrap_in_script
from harness.workloads.locks import LOCK_SETUPS
from msgspec import msgpack
from tools.fuzz.command_generator import (
    PASSWORD,
    SCRIPTS,
    USER,
    CommandGenerator,
    equalize_scores_command,
)

from multipaxos.front_end.commands import proxy_protocol
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    RawCommand,
    setup_commands_for,
)
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.texts import text_of

ROUTES = ("master", "follower", "proxy", "tls")
USERS = ("default",) * 12 + (USER,) * 3 + ("nobody",)
_DEFAULT_ROUTE_AND_USER = ROUTES[0], USERS[0]
STEPS_MAX = 64
VARIATIONS = 16
"""How many mutations of a command are sent in a batch. Commands that share a link are cheap."""
CALL_ALL_IN_RESP3 = b"redis.setresp(3)" + CALL_ALL_SCRIPT.replace(b"last))", b"last)) or false")
"""In RESP3 a command may return nil, which would end the list of replies."""

_SEQUENCES = count(1)
"""Request sequence numbers. The cluster outlives a session, and treats a repeated id as a retry."""


class Step(NamedTuple):
    """A command, and its key in SEND_MODES. Consecutive steps of one *mode* are sent together."""

    mode: str
    command: RawCommand


class Transmission(NamedTuple):
    """The *content* that a client sends at once, in some *mode*."""

    mode: str
    content: bytes
    client: int = 0


class Session(NamedTuple):
    """The *steps* of two clients, who connect by one *route* and log in as one *user*."""

    route: str
    user: str
    steps: tuple[Step, ...] = ()

    @classmethod
    def parse(cls, text: bytes) -> Self:
        """Invert :meth:`text`. An empty text is an empty session."""
        lines = [json.loads(line) for line in text.strip().splitlines()]
        route, user = lines[0] if lines else _DEFAULT_ROUTE_AND_USER
        steps = []
        for mode, *arguments in lines[1:]:
            command = tuple(argument.encode("latin-1") for argument in arguments)
            steps.append(Step(mode, command))
        return cls(route, user, tuple(steps))

    def text(self) -> bytes:
        """Serialize the session."""
        steps = (
            [mode, *(argument.decode("latin-1") for argument in arguments)]
            for mode, arguments in self.steps
        )
        header = (self.route, self.user)
        return "".join(f"{json.dumps(line)}\n" for line in (header, *steps)).encode()

    def transmissions(self) -> Iterator[Transmission]:
        """Yield what the clients send. The caller waits for idle servers after each item."""
        if self.user != "nobody":
            login = encode_commands([(b"AUTH", self.user.encode(), PASSWORD.encode())])
            yield from (Transmission("alone", login, client) for client in (0, 1))
        for mode, steps in groupby(self.steps, attrgetter("mode")):
            for content in SEND_MODES[mode]([step.command for step in steps]):
                yield Transmission(mode, content, client=int(mode == "other client"))


# --------------------------------------------------------------------------------------- send modes


def _one_by_one(commands: Sequence[RawCommand]) -> list[bytes]:
    return [encode_commands([command]) for command in commands]


def _in_transaction(commands: Sequence[RawCommand]) -> list[bytes]:
    return [encode_commands([(b"MULTI",), *commands, (b"EXEC",)])]


def _after_watch(commands: Sequence[RawCommand]) -> list[bytes]:
    """WATCH the last command's likely keys, send the other commands, then the last in MULTI."""
    watch = (b"WATCH", b"a", *commands[-1][1:3])
    return _one_by_one([watch, *commands[:-1]]) + _in_transaction(commands[-1:])


def _in_resp3_script(commands: Sequence[RawCommand]) -> list[bytes]:
    return _one_by_one([(b"EVAL", CALL_ALL_IN_RESP3, *wrap_in_script(commands)[2:])])


def _inline(commands: Sequence[RawCommand]) -> list[bytes]:
    def quoted(argument: bytes) -> bytes:
        if argument.isalnum():
            return argument
        return b'"%b"' % b"".join(b"\\x%02x" % byte for byte in argument)

    return [b" ".join(map(quoted, command)) + b"\r\n" for command in commands]


def _with_prefix(*prefix: bytes) -> Callable[[Sequence[RawCommand]], list[bytes]]:
    """Return a send mode that wraps each command in MULTIPAXOS *prefix*, like the Python client."""
    return lambda commands: _one_by_one(
        [(b"MULTIPAXOS", *prefix, *command) for command in commands]
    )


def _with_id(commands: Sequence[RawCommand]) -> list[bytes]:
    ids = ((b"c", b"%d" % next(_SEQUENCES), b"0") for _ in commands)
    return _with_prefix(b"PROPOSE")([(*next(ids), *command) for command in commands])


def _as_batch(commands: Sequence[RawCommand]) -> list[bytes]:
    """Send a JSON batch (TOGETHER), without and with base64 for binary values (PACKED)."""
    text = json.dumps([[*map(text_of, command)] for command in commands]).encode()
    batch = (b"MULTIPAXOS", b"TOGETHER", text)
    return _one_by_one([(b"MULTIPAXOS", b"PACKED")]) + _with_id([batch, (*batch, b"PACKED")])


def _as_transaction_command(commands: Sequence[RawCommand]) -> list[bytes]:
    return _one_by_one([(b"TRANSACTION", *wrap_in_script(commands)[3:])])


def _as_proxy_messages(commands: Sequence[RawCommand]) -> list[bytes]:
    """Use the proxy protocol, in which internal markers reach the server unescaped."""
    messages: list[proxy_protocol.ProxyMessage] = []
    for command in commands:
        texts = tuple(argument.decode(errors="ignore") for argument in command)
        messages += [
            proxy_protocol.Submit(1, "p", next(_SEQUENCES), 0, texts, is_divisible=False),
            proxy_protocol.Await(2, 1, texts, 0.001),
            proxy_protocol.Question(3, [*command], 2),
        ]
    return _with_prefix(b"PROXY")([(msgpack.encode(messages),)])


SEND_MODES: dict[str, Callable[[Sequence[RawCommand]], list[bytes]]] = {
    "alone": _one_by_one,
    "other client": _one_by_one,
    "pipeline": lambda commands: [encode_commands(commands)],
    "transaction": _in_transaction,
    "after WATCH": _after_watch,
    "script": lambda commands: _one_by_one([wrap_in_script(commands)]),
    "script in RESP3": _in_resp3_script,
    "beside a script": lambda commands: _in_transaction(
        [wrap_in_script(commands[:1]), *commands[1:]]
    ),
    "inline": _inline,
    "bytes": lambda commands: [piece for command in commands for piece in command],
    "later": _one_by_one,  # The servers' clock advances first.
    "with an id": _with_id,
    "stale": _with_prefix(b"STALE"),
    "together": _as_batch,
    "unit": _as_transaction_command,
    "relayed": _as_proxy_messages,
}
"""Each turns commands into the bytes to send. The first ten can be compared with Redis."""
_WEIGHTS = {
    **dict.fromkeys(SEND_MODES, 1),
    **dict.fromkeys(("inline", "with an id", "unit"), 2),
    **dict.fromkeys(("script in RESP3", "beside a script"), 4),
    **dict.fromkeys(("other client", "pipeline"), 6),
    **dict.fromkeys(("transaction", "after WATCH", "script"), 8),
    "alone": 30,
    "bytes": 0,  # Only a mutation of another step leads to it.
}


def _steps(text: str, mode: str = "alone") -> list[Step]:
    return [Step(mode, tuple(line.encode().split())) for line in text.split(";")]


_MESSAGES = _steps("PUBLISH a 1;SPUBLISH a 2;PUBLISH al 3")
_PREPARATIONS = [
    *map(_steps, ("HELLO 3", "SELECT 1", "SELECT 15", "PING") * 8),
    *map(_steps, ("MULTI", "EXEC", "WATCH a al")),
    _steps("SETRANGE a~ 1048000 x"),  # This fills the quota.
    _steps(f"RPUSH al {' '.join(map(str, range(1100)))}"),
    _steps(f"ZADD az {' '.join(str(number // 2) for number in range(400))}"),
    _steps("SUBSCRIBE a b;PSUBSCRIBE a*;SSUBSCRIBE a", "other client") + _MESSAGES,
    _steps("HELLO 3;SUBSCRIBE a b;PSUBSCRIBE a*;SSUBSCRIBE a") + _MESSAGES,
    *(_steps(wait, "other client") for wait in ("BLPOP al 0", "XREAD BLOCK 0 STREAMS ax $")),
    [Step("pipeline", (b"SCRIPT", b"LOAD", script)) for script in SCRIPTS[:11]],
    *([Step("alone", command) for command in locking] for locking in LOCK_SETUPS),
]
"""Steps that set up states which random commands would rarely reach."""


# ---------------------------------------------------------------------------------------- mutations


class Mutator:
    """Mutates sessions at random. The fuzzing engine, Atheris, supplies *change_bytes*."""

    def __init__(self, rng: Random, change_bytes: Callable[[bytes], bytes] | None = None) -> None:
        self._rng = rng
        self._generator = CommandGenerator(rng)
        self._change_bytes = change_bytes or self._generator.edge_case

    def new(self) -> Session:
        """Return a session of a few commands."""
        rng = self._rng
        steps = [step for preparation in rng.sample(_PREPARATIONS, 2) for step in preparation]
        for _ in range(4):
            steps += self.new_steps()
        return Session(rng.choice(ROUTES), rng.choice(USERS), tuple(steps))

    def mutate(self, session: Session) -> Session:
        """Return a new session, or *session* with several mutations, since each run is slow."""
        if not session.steps or self._rng.random() < 0.4:
            return self.new()
        for _ in range(4):
            session = self._with_change(session)
        return session

    def _with_change(self, session: Session) -> Session:
        rng = self._rng
        steps = [*session.steps]
        index = rng.randrange(len(steps))
        mode, arguments = steps[index]
        match rng.randrange(12):
            case 0:
                return session._replace(route=rng.choice(ROUTES), user=rng.choice(USERS))
            case 1:
                steps[index:index] = rng.choice(_PREPARATIONS)
            case 2 | 3:
                steps[index] = Step(self._random_mode(), arguments)
            case 4 if rng.random() < 0.3:
                steps[index] = Step("bytes", self._split_and_corrupt(steps[index]))
            case 5:
                steps[index] = Step(mode, self._mutate_command(arguments))
            case 6 | 7:
                steps[index:] = [
                    Step("pipeline", self._mutate_command(arguments)) for _ in range(VARIATIONS)
                ]
            case _:
                steps[index + 1 : index + 1 + rng.randrange(STEPS_MAX // 2)] = self.new_steps()
        return session._replace(steps=tuple(steps[:STEPS_MAX]))

    def new_steps(self) -> list[Step]:
        """Return steps for a random command, possibly mutated and preceded by setup commands."""
        rng = self._rng
        if rng.random() < 0.25:
            command = self._generator.server_command()
        else:
            command = self._generator.key_command()
        setup_commands = setup_commands_for(command[0].decode()) if rng.random() < 0.5 else []
        if command[0].startswith(b"Z") and b"LEX" in b" ".join(command):
            # Lexicographic ranges are defined only if all scores are equal.
            setup_commands = [*setup_commands, equalize_scores_command(command)]
        steps = [Step("pipeline", setup) for setup in setup_commands]
        if rng.random() < 0.3:
            mode = rng.choice(("pipeline", "pipeline", "script"))
            return steps + [Step(mode, self._mutate_command(command)) for _ in range(VARIATIONS)]
        if setup_commands and rng.random() < 0.3:
            # A command's effect on a stream shows only in the replies to other commands.
            mode = self._random_mode()
            related = [self._generator.related_command(command) for _ in range(VARIATIONS)]
            return steps + [Step(mode, related_command) for related_command in related]
        for _ in range(rng.choice((0, 1, 1, 2))):
            command = self._mutate_command(command)
        return [*steps, Step(self._random_mode(), command)]

    def _random_mode(self) -> str:
        return self._rng.choices([*_WEIGHTS], [*_WEIGHTS.values()])[0]

    def _mutate_command(self, command: RawCommand) -> RawCommand:
        rng = self._rng
        arguments = [*command]
        keeps_name = len(arguments) > 1 and rng.random() < 0.97
        index = rng.randrange(1 if keeps_name else 0, len(arguments))
        span = slice(max(1, index), index + rng.randint(1, 3))
        name = arguments[0].decode(errors="ignore")
        match rng.randrange(12):
            case 0:
                del arguments[span]
            case 1:
                arguments.insert(index + 1, self._generator.edge_case())
            case 2 | 3:  # Reorder the options.
                moved = arguments[span]
                arguments[span] = []
                index = rng.randint(1, len(arguments))
                arguments[index:index] = moved
            case 4 if name in COMMANDS:  # Add more options.
                arguments[index + 1 : index + 1] = self._generator.key_command(name)[span]
            case 5 | 6:
                arguments[index] = self._change_bytes(arguments[index])
            case _:
                arguments[index] = self._generator.edge_case(arguments[index])
        return tuple(arguments)

    def _split_and_corrupt(self, step: Step) -> RawCommand:
        """Split the bytes of *step* into three chunks, and corrupt the middle chunk."""
        request_bytes = b"".join(SEND_MODES[step.mode]([step.command]))
        begin = self._rng.randint(0, len(request_bytes))
        end = begin + self._rng.randrange(4)
        return (
            request_bytes[:begin],
            self._change_bytes(request_bytes[begin:end]),
            request_bytes[end:],
        )


def shrink(session: Session, still_fails: Callable[[Session], bool]) -> Session:
    """Return a simpler session that *still_fails*."""
    while simpler := next(filter(still_fails, _simpler(session)), None):
        session = simpler
    return session


def _simpler(session: Session) -> Iterator[Session]:
    steps = session.steps
    for size in (8, 3, 1):
        for index in reversed(range(0, len(steps), size)):
            yield session._replace(steps=steps[:index] + steps[index + size :])
    if (session.route, session.user) != _DEFAULT_ROUTE_AND_USER:
        yield Session(*_DEFAULT_ROUTE_AND_USER, steps)
    for index, (mode, arguments) in enumerate(steps):
        if mode != "alone":
            alone = Step("alone", arguments)
            yield session._replace(steps=(*steps[:index], alone, *steps[index + 1 :]))
