"""
Generates *questions*: the commands about a connection or a server, such as INFO or CLIENT LIST.

The simulation cannot predict their replies. It only demands that the replies are well-formed, and
that the commands neither disturb other clients nor cause an internal error.
"""

import json
from collections.abc import Mapping, Sequence

from multipaxos.front_end.commands.interpreter import TABLE
from multipaxos.instruments.simulation.workloads.redis.declared import Drawing, Words
from multipaxos.instruments.simulation.workloads.redis.usages import drawn_names
from multipaxos.machines.declaring.usage import read_usage
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyed import COMMANDS
from multipaxos.machines.texts import text_of

WRITING = ("EVAL", "MULTIPAXOS PROXY", "MULTIPAXOS RECOVER", "MULTIPAXOS RULES")
"""
The commands that this module never generates, because they write. The checks at the end of a
simulation do not expect those writes, and would fail.
"""
DISTURBING = ("CLIENT KILL", "MULTIPAXOS HANDOVER")
"""The commands that disturb other clients, and so are sent only in runs with faults."""
_USAGES = [row.form.usage for rows in TABLE.values() for row in rows.values()]
QUESTIONS = [usage for usage in _USAGES if not usage.startswith(WRITING + DISTURBING)]
DISTURBANCES = [usage for usage in _USAGES if usage.startswith(DISTURBING)]
_OWN_WEIGHT = 4
"""
The weight of each MULTIPAXOS subcommand when a command is picked at random. Others have weight 1.

The MULTIPAXOS subcommands are picked more often because they exercise more of the server's code.
"""
_READS = [name for name in COMMANDS if Dictionary().is_read((name,))]

_BY_NAME: Mapping[str, Sequence[bytes]] = {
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


def draw_questions(drawing: Drawing, usages: Sequence[str]) -> list[Words]:
    """
    Return five random requests, based on at most three of the syntax lines in *usages*.

    The limit of three makes commands repeat, as they do when a client fetches a backup in parts.
    """
    rng = drawing.rng
    weights = [_OWN_WEIGHT if usage.startswith("MULTIPAXOS") else 1 for usage in usages]
    return [
        _with_usage(drawing, usage) for usage in rng.choices(rng.choices(usages, weights, k=3), k=5)
    ]


def _with_usage(drawing: Drawing, usage: str) -> Words:
    """
    Return a random request that follows the syntax line *usage*.

    If there are no values to pick from for an argument's name, that argument gets a small number.
    """
    rng = drawing.rng
    usage = usage.replace("command [argument ...]", "command")
    words: list[bytes] = []
    for name in drawn_names(read_usage(usage), rng, rng.randrange(2)):
        if name == "command":
            words += _read(drawing)
        elif name == "client":
            words.append(b"library-%d" % rng.getrandbits(32))
        elif name.islower():
            words.append(rng.choice(_BY_NAME.get(name, (b"0", b"1", b"2"))))
        else:
            words.append(name.encode())
    return tuple(words)


def _read(drawing: Drawing) -> Words:
    """
    Return a random read command, or a batch of three reads.

    The batch is one MULTIPAXOS TOGETHER command, which is how the client library sends batches.
    """
    reads = [drawing.command(name) for name in drawing.rng.choices(_READS, k=3)]
    if drawing.rng.choice((True, False)):
        return reads[0]
    texts = [[*map(text_of, read)] for read in reads]
    return b"MULTIPAXOS", b"TOGETHER", json.dumps(texts).encode(), b"PACKED"
