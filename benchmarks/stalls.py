"""
How long short requests can hold up a server: the processor time to apply the worst that we know.

The state has a million keys, and values of 2 MB. A row is a transaction of just under 64 KiB that
repeats some commands. The program exits with 1 if one takes more than 0.25 s.
"""

import gc
import sys
import time
from itertools import cycle, islice
from random import Random

from immutables import Map

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import RequestID, Snapshot, Update, Updates
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.pipelines import pack_conditional
from multipaxos.machines.quota import size_of
from multipaxos.machines.state_machine import Command, Failure, changes_of
from multipaxos.machines.texts import value_of

SECONDS_MAX = 0.25
LIMIT = 2 * 2**20
SIZE = 2_000_000
VALUES = {
    "text": "x" * SIZE,
    "accents": "é" * (SIZE // 2),
    "emoji": "😀x" * (SIZE // 5),
    "binary": value_of(Random(1).randbytes(SIZE)),
}
ON_A_VALUE = (
    *("APPEND {} x", "SETRANGE {} 5 x", "GETRANGE {} 1 -2", "STRLEN {}", "FINGERPRINT {}"),
    *("RENAME {} r; RENAME r {}", "COPY {} c REPLACE", "EXPIRE {} 9; PERSIST {}", "INCR {}"),
    *("LOCK l {} t v 9", "SETNX {} x", "MEMORY USAGE {}"),
)
OTHERS = (
    *("KEYS *", "KEYS nothing", "RANDOMKEY 1", "SCAN 0", "GETPREFIX key", "DBSIZE"),
    *("INCRBYFLOAT digits 1", "INCRBYFLOAT junk 1", "INCRBYFLOAT tiny 1e-99999"),
    *("DEL s; SETRANGE s 1999999 x", "KEYS " + "[\x01-\uffff]" * 200, "KEYS " + "[" * 1024),
    "KEYS *" + "x" * 1000 + "y",
)


def transaction_of(commands: str) -> Command:
    """Return a transaction that writes, and repeats *commands* as often as fits into 64 KiB."""
    each = [tuple(one.split()) for one in commands.split(";")]
    count = 64_000 // sum(4 + sum(len(word.encode()) + 6 for word in one) for one in each)
    return pack_conditional([], [("INCR", "n"), *islice(cycle(each), count * len(each))])


def main() -> int:
    """Print the slowest requests."""
    machine = find_machine("dictionary")
    entries = {f"key{number}": "v" for number in range(1_000_000)} | VALUES
    entries |= {"digits": "1" * 4900, "junk": "1" * 5000 + "x"}
    entries |= {"x" * 4000 + str(number): "v" for number in range(1000)}
    rules = Rules(sessions_max=9, machine_version=machine.version, quota_mib=2048)
    before = Snapshot(value=Map(entries), charter=Charter(members=(), rules=rules, since=0))
    size_of(before.value)
    gc.freeze()
    rows = []
    for commands in [*(one.replace("{}", key) for one in ON_A_VALUE for key in VALUES), *OTHERS]:
        command = machine.bounded(transaction_of(commands), LIMIT)
        link = Updates(updates=(Update(request_id=RequestID("c", 1), command=command, since=0),))
        began = time.process_time()
        effect = apply_link(before, 1, link, machine=machine, sessions_max=9)
        changes_of(effect.applied, before.value, machine, effect.snapshot.value)
        is_refused = isinstance(getattr(effect.outcomes[0][1], "result", None), Failure)
        rows.append((time.process_time() - began, "refused" if is_refused else "done", commands))
    for seconds, fate, commands in sorted(rows, reverse=True)[:12]:
        sys.stdout.write(f"{seconds:6.3f} s  {fate:8}{commands[:40]!a}\n")
    return int(max(rows)[0] > SECONDS_MAX)


if __name__ == "__main__":
    sys.exit(main())
