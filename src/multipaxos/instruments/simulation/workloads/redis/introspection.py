"""
Generates random commands about a connection or a server, such as INFO or CLIENT LIST.

The simulation cannot predict their replies. It only demands that the replies are well-formed, and
that the commands neither disturb other clients nor cause an internal error.
"""

import json
from collections.abc import Mapping, Sequence

from multipaxos.front_end.commands.interpreter import COMMAND_TABLE
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    RawCommand,
    RedisCommandGenerator,
)
from multipaxos.instruments.simulation.workloads.redis.usages import random_syntax_tokens
from multipaxos.machines.declaring.usage import parse_usage
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.texts import text_of

WRITE_COMMANDS = ("EVAL", "MULTIPAXOS PROXY", "MULTIPAXOS RECOVER", "MULTIPAXOS RULES")
"""
The commands that this module never generates, because they write. The checks at the end of a
simulation do not expect those writes, and would fail. Of our own MULTIPAXOS subcommands, PROXY
carries forwarded requests, RECOVER forces a recovery after quorum loss, and RULES changes settings.
"""
DISRUPTIVE_COMMANDS = ("CLIENT KILL", "MULTIPAXOS HANDOVER")
"""These disturb other clients, so only runs with faults send them. HANDOVER changes masters."""
_USAGES = [row.form.usage for rows in COMMAND_TABLE.values() for row in rows.values()]
"""The syntax line of each command and subcommand."""
INTROSPECTION_USAGES = [
    usage for usage in _USAGES if not usage.startswith(WRITE_COMMANDS + DISRUPTIVE_COMMANDS)
]
DISRUPTIVE_USAGES = [usage for usage in _USAGES if usage.startswith(DISRUPTIVE_COMMANDS)]
_MULTIPAXOS_WEIGHT = 4
"""
The weight of each MULTIPAXOS subcommand when a command is picked at random. Others have weight 1.

The MULTIPAXOS subcommands are picked more often because they exercise more of the server's code.
"""
_READS = [name for name in COMMANDS if Dictionary().is_read((name,))]
"""The read commands of the key-value state machine."""

_ARGUMENT_CHOICES: Mapping[str, Sequence[bytes]] = {
    "cluster": (b"simulated",),
    "uid": (b"A", b"B"),
    "word": (b"CHECK",),
    "username": (b"app", b"nobody"),
    "password": (b"secret", b"wrong"),
    "script": (b"return 1", b"return ("),
    "type": (b"normal", b"pubsub"),
    "parameter": (b"databases", b"maxmemory*", b"*"),
    "section": (b"server", b"keyspace", b"all"),
    "pattern": (b"*", b"c*"),
    "channel": (b"c1", b"c2"),
    **dict.fromkeys(("key", "prefix"), (b"a", b"q", b"")),
}
"""The values to pick from for each argument, keyed by the argument's name in a command's syntax."""


def generate_introspection(
    generator: RedisCommandGenerator, usages: Sequence[str]
) -> list[RawCommand]:
    """
    Return five random requests, based on at most three of the syntax lines in *usages*.

    The limit of three makes commands repeat, as they do when a client fetches a backup in chunks.
    """
    rng = generator.rng
    weights = [_MULTIPAXOS_WEIGHT if usage.startswith("MULTIPAXOS") else 1 for usage in usages]
    candidates = rng.choices(usages, weights, k=3)
    return [_random_request(generator, usage) for usage in rng.choices(candidates, k=5)]


def _random_request(generator: RedisCommandGenerator, usage: str) -> RawCommand:
    """
    Return a random request that follows the syntax line *usage*.

    If there are no values to pick from for an argument's name, that argument gets a small number.
    """
    rng = generator.rng
    usage = usage.replace("command [argument ...]", "command")
    arguments: list[bytes] = []
    for name in random_syntax_tokens(parse_usage(usage), rng, rng.randrange(2)):
        if name == "command":
            arguments += _random_read(generator)
        elif name == "client":
            arguments.append(b"library-%d" % rng.getrandbits(32))
        elif name.islower():
            arguments.append(rng.choice(_ARGUMENT_CHOICES.get(name, (b"0", b"1", b"2"))))
        else:
            arguments.append(name.encode())
    return tuple(arguments)


def _random_read(generator: RedisCommandGenerator) -> RawCommand:
    """
    Return a random read command, or a batch of three reads.

    The batch is one MULTIPAXOS TOGETHER command, which is how the client library sends batches.
    PACKED says that binary values are in base64.
    """
    reads = [generator.command(name) for name in generator.rng.choices(_READS, k=3)]
    if generator.rng.choice((True, False)):
        return reads[0]
    decoded_reads = [[*map(text_of, read)] for read in reads]
    return b"MULTIPAXOS", b"TOGETHER", json.dumps(decoded_reads).encode(), b"PACKED"
