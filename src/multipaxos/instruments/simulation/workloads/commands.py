"""Generates random state machine commands for simulated clients, from a seed."""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable
from itertools import islice
from random import Random
from typing import ClassVar

from typing_extensions import override

from multipaxos.machines.commands import all_keys, strings
from multipaxos.machines.dictionary import Dictionary, FirstDictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyspace.databases import append_database
from multipaxos.machines.pipelines import supports_databases
from multipaxos.machines.register import FirstRegister, Register
from multipaxos.machines.state_machine import Command, Failure, StateMachine, apply_safely

_EXCLUDED_COMMANDS = ("MOVE", "SETEX", "PSETEX", "RENAMENX")
STRING_COMMANDS = [
    name for name in strings.COMMANDS | all_keys.COMMANDS if name not in _EXCLUDED_COMMANDS
]
"""
The names of the string and key commands that may be picked at random. The list has no command whose
result depends on the time.
"""
RECENT_VALUES_MAX = 3
"""How many recently written values are kept as guesses for the expected value of a CAS command."""

CAS_FRACTION = 0.2
"""The fraction of a register's writes that are compare-and-sets."""

TEXT_KEYS = ("a", "b", "c")
COUNTER_KEYS = ("n", "m")
ANY_KEY_PROBABILITY = 0.1
"""
The probability that a command's key is picked from TEXT_KEYS and COUNTER_KEYS together. INCR may
then hit a key that holds text, and APPEND a key that holds a number.
"""

RARE_COMMAND_PROBABILITY = 0.05
"""
The probability that a command for the dictionary is picked from all STRING_COMMANDS, rather than
from the short lists of common commands.
"""

DATABASE_CYCLE = (0, 0, 0, 1)
"""The database numbers that successive requests cycle through."""

EXAMPLE_PROBABILITY = 0.75
"""The probability of using one of the state machine's examples, if it has any for the command."""

TRIES_MAX = 100
OPTIONAL_ARGUMENTS_MAX = 3
"""The maximum number of optional arguments in a random command."""


class NoCommandError(ValueError):
    """A state machine refuses every command that is generated for it, or one of its examples."""


class CommandGenerator(ABC):
    """A generator of random commands. Each request writes a different value."""

    def __init__(self, machine: StateMachine, rng: Random) -> None:
        self.machine = machine
        self.rng = rng

    @abstractmethod
    def generate(self, number: int, *, is_read: bool) -> Command:
        """Return the command of request *number*: a read if *is_read*, otherwise a write."""


def with_database(machine: StateMachine, command: Command, number: int) -> Command:
    """
    Return *command*, marked with the database that it is to run in.

    The request's *number* selects the database. If *machine* has only one database, return
    *command* unchanged.
    """
    if not supports_databases(machine):
        return command
    return append_database(command, DATABASE_CYCLE[number % len(DATABASE_CYCLE)])


def command_generator_for(machine: StateMachine, rng: Random) -> CommandGenerator:
    """Return a command generator for *machine*. Raises NoCommandError."""
    machine = unwrap_machine(machine)
    match machine:
        case FirstRegister() | Register() if machine.forms in (FirstRegister.forms, Register.forms):
            return RegisterCommands(machine, rng)
        case Dictionary() if machine.forms in (FirstDictionary.forms, Dictionary.forms):
            return DictionaryCommands(machine, rng)
        case _:
            return GenericCommands(machine, rng)


def populate_command(machine: StateMachine, key_count: int, value: str = "v0") -> Command | None:
    """
    Return an MSET that adds keys to enlarge the state. *key_count* is the number of keys.

    In sorted order, the new keys lie between the keys that other commands use. Return None if
    *machine* is not a dictionary with the commands of the newest release.
    """
    machine = unwrap_machine(machine)
    if not isinstance(machine, Dictionary) or machine.forms != Dictionary.forms:
        return None
    keys = (f"{key}{number}" for number in range(key_count) for key in (*TEXT_KEYS, *COUNTER_KEYS))
    return ("MSET", *(part for key in islice(keys, key_count) for part in (key, value)))


class RegisterCommands(CommandGenerator):
    """Generates GET, SET, and a compare-and-set that expects a recent value, for a register."""

    def __init__(self, machine: StateMachine, rng: Random) -> None:
        super().__init__(machine, rng)
        self._recent: deque[str] = deque(maxlen=RECENT_VALUES_MAX)

    @override
    def generate(self, number: int, *, is_read: bool) -> Command:
        if is_read:
            return ("GET",)
        value = f"v{number}"
        # Give the latest value double weight, because it is the most likely to be current.
        newest = list(self._recent)[-1:]
        expected = self.rng.choice((None, *self._recent, *newest))
        self._recent.append(value)
        if self.rng.random() >= CAS_FRACTION:
            return ("SET", value)
        return ("CAS", value) if expected is None else ("CAS", expected, value)


class DictionaryCommands(CommandGenerator):
    """
    Generates random string commands on a few keys. Some keys hold text, and others hold numbers.

    It favours commands whose replies show the stored values, so that errors become visible.
    """

    READS = ("GET", "GET", "GET", "MGET", "MGET", "EXISTS", "KEYS", "SCAN", "DBSIZE")
    WRITES = (
        *("SET", "SET", "SET", "CAS", "CAS", "INCR", "INCR", "INCR"),
        *("INCRBY", "INCRBY", "APPEND", "APPEND", "MSET", "MSET", "DEL"),
    )
    KEYS_MAX: ClassVar = {"GET": 1, "MGET": 3, "EXISTS": 3}
    KEYLESS_READS: ClassVar = {
        "KEYS": (("*",), ("[ab]",), ("n*",), ("?",)),
        "SCAN": (("0",), ("0", "COUNT", "2"), ("0", "MATCH", "[abn]")),
        "DBSIZE": ((),),
    }
    """For each read command that takes no key, the argument lists to pick from."""
    OPTIONS = ((), (), (), ("NX",), ("XX",), ("GET",), ("NX", "GET"))
    AMOUNTS = ("-2", "-1", "1", "2", "5")

    def __init__(self, machine: StateMachine, rng: Random) -> None:
        super().__init__(machine, rng)
        self._recent = {
            key: deque[str](maxlen=RECENT_VALUES_MAX) for key in (*TEXT_KEYS, *COUNTER_KEYS)
        }
        """Each key's recent values."""
        # Only STRING_COMMANDS are generated, because the linearizability check cannot model
        # results that depend on the time.
        names = [name for name in STRING_COMMANDS if name in machine.forms]
        self._generic = GenericCommands(machine, rng, names=names)
        """Generates the less common string commands."""

    @override
    def generate(self, number: int, *, is_read: bool) -> Command:
        return with_database(self.machine, self._random_command(number, is_read=is_read), number)

    def _random_command(self, number: int, *, is_read: bool) -> Command:
        if self.rng.random() < RARE_COMMAND_PROBABILITY:
            return self._generic.generate(number, is_read=is_read)
        if is_read:
            return self._read(self.rng.choice(self.READS))
        return self._write(self.rng.choice(self.WRITES), f"v{number}")

    def _read(self, name: str) -> Command:
        if name in self.KEYLESS_READS:
            return (name, *self.rng.choice(self.KEYLESS_READS[name]))
        return (name, *self._keys(self.KEYS_MAX[name]))

    def _write(self, name: str, value: str) -> Command:
        match name:
            case "INCR":
                return (name, self._key(COUNTER_KEYS))
            case "INCRBY":
                return (name, self._key(COUNTER_KEYS), self.rng.choice(self.AMOUNTS))
            case "DEL":
                return (name, *self._keys(2))
            case "MSET":
                pairs = [(key, self._remember_value(key, value)) for key in self._keys(3)]
                return (name, *(part for pair in pairs for part in pair))
            case _:
                return (name, *self._string_write_arguments(name, value))

    def _string_write_arguments(self, name: str, value: str) -> tuple[str, ...]:
        key = self._key(TEXT_KEYS)
        match name:
            case "APPEND":
                return (key, f"+{value}")
            case "CAS":
                expected = self.rng.choice((value, *self._recent[key]))
                return (key, expected, self._remember_value(key, value))
            case _:
                return (key, self._remember_value(key, value), *self.rng.choice(self.OPTIONS))

    def _key(self, keys: tuple[str, ...]) -> str:
        if self.rng.random() < ANY_KEY_PROBABILITY:
            keys = (*TEXT_KEYS, *COUNTER_KEYS)
        return self.rng.choice(keys)

    def _keys(self, count_max: int) -> tuple[str, ...]:
        keys = [*TEXT_KEYS, *COUNTER_KEYS]
        self.rng.shuffle(keys)
        return tuple(keys[: self.rng.randint(1, count_max)])

    def _remember_value(self, key: str, value: str) -> str:
        """Record *value* as one of the recent values of *key*, and return *value*."""
        self._recent[key].append(value)
        return value


class GenericCommands(CommandGenerator):
    """
    Generates random commands for any state machine, from the syntax that the machine declares.

    All reads are equally likely, and so are all writes. Keys come from a small set. Other arguments
    are unique values, small numbers or earlier values. If the machine refuses a command, new
    arguments are picked for it.
    """

    def __init__(
        self, machine: StateMachine, rng: Random, *, names: Iterable[str] | None = None
    ) -> None:
        """
        Find the commands for which *machine* accepts random arguments.

        If *names* is given, try only those commands. Raises NoCommandError if none is accepted.
        """
        super().__init__(machine, rng)
        self._recent: deque[str] = deque(maxlen=RECENT_VALUES_MAX)
        self._examples = [_checked_example(machine, example) for example in machine.examples]
        self._accepted: dict[str, Command] = {}
        """For each command name, one command that the machine accepts, as a fallback."""
        for name in sorted(machine.forms if names is None else names):
            command = self._try_generate(name, 0)
            if command is not None:
                self._accepted[name] = command
        if not self._accepted:
            raise NoCommandError(
                f"the state machine {machine.kind} refuses every random command: "
                "list valid ones in its `examples`"
            )

    @override
    def generate(self, number: int, *, is_read: bool) -> Command:
        names = [
            name
            for name, command in self._accepted.items()
            if self.machine.is_read(command) is is_read
        ]
        name = self.rng.choice(names or list(self._accepted))
        return self._try_generate(name, number) or self._accepted[name]

    def _try_generate(self, name: str, number: int) -> Command | None:
        examples = [example for example in self._examples if example[0] == name]
        if not examples:
            return self._generate_from_syntax(name, number)
        if self.rng.random() < EXAMPLE_PROBABILITY:
            return self.rng.choice(examples)
        return self._generate_from_syntax(name, number) or self.rng.choice(examples)

    def _generate_from_syntax(self, name: str, number: int) -> Command | None:
        form = self.machine.forms[name]
        count_max = form.arguments_min + OPTIONAL_ARGUMENTS_MAX
        if form.arguments_max is not None:
            count_max = min(count_max, form.arguments_max)
        for _ in range(TRIES_MAX):
            count = self.rng.randint(form.arguments_min, count_max)
            # Use the positions as placeholder arguments, to find out which of them are keys.
            positions = [str(position) for position in range(count)]
            keys = form.keys((name, *positions))
            arguments = [self._argument(number, is_key=position in keys) for position in positions]
            # A word in capitals in the usage line is a subcommand, as in MEMORY USAGE key.
            words = form.usage.split()[1 : len(arguments) + 1]
            literal = [word for word in words if word.isalpha() and word.isupper()]
            command = (name, *literal, *arguments[len(literal) :])
            if self.machine.refusal(command) is None:
                self._recent.append(f"v{number}")
                return command
        return None

    def _argument(self, number: int, *, is_key: bool) -> str:
        if is_key:
            return self.rng.choice(TEXT_KEYS)
        return self.rng.choice((f"v{number}", str(self.rng.randint(1, 3)), *self._recent))


def _checked_example(machine: StateMachine, example: object) -> Command:
    command = tuple(example) if isinstance(example, tuple | list) else ()
    is_command = {*map(type, command)} == {str}
    error = machine.refusal(command) if is_command else "it must be a tuple of strings"
    if error:
        raise NoCommandError(f"the example {example!r} of {machine.kind} is invalid: {error}")
    return command


def find_untested_commands(
    machine: StateMachine, commands: Iterable[Command]
) -> tuple[list[str], list[str]]:
    """Return the names that *commands* lack, and those that always fail when applied in order."""
    state = machine.initial()
    sent = set()
    succeeded = set()
    for command in commands:
        state, result = apply_safely(machine, state, command)
        sent.add(command[0])
        is_declined = result is False and not machine.is_read(command)
        if not (is_declined or isinstance(result, Failure)):
            succeeded.add(command[0])
    never_sent = machine.forms.keys() - sent
    always_failed = machine.forms.keys() & (sent - succeeded)
    return sorted(never_sent), sorted(always_failed)
