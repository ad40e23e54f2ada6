"""Redis's commands on HyperLogLogs: strings that estimate the number of distinct elements."""

from collections.abc import Iterable, Sequence
from itertools import compress

from multipaxos.machines.collections import hyperloglog
from multipaxos.machines.collections.hyperloglog import REGISTERS, HyperLogLog
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.legacy_cost_limits import UNION_COST_CREDIT
from multipaxos.machines.state_machine import Result

DENSE_COST = 60_000
"""The cost, in estimated nanoseconds, of decoding and then re-encoding a dense HyperLogLog."""
SPARSE_BYTE_COST = 200
"""
The cost, in estimated nanoseconds, of decoding one byte of a HyperLogLog in the sparse encoding.
"""
REGISTER_COST = 7000
"""The cost, in estimated nanoseconds, of updating one register of a HyperLogLog."""
HASH_BYTE_COST = 40
"""The cost, in estimated nanoseconds, of hashing a byte of an element."""
UNION_COST = 150_000
"""
The cost, in estimated nanoseconds, of merging the registers of one key into those of the other
keys.
"""
REGISTER_SCAN_COST = 300_000
"""The cost, in estimated nanoseconds, of visiting all registers one by one, as for an estimate."""

_EMPTY_REGISTERS = bytes(REGISTERS)

COMMANDS = DeclarationTable()
# Decorators that declare a read-only command and a write command, by their syntax.
reads = COMMANDS.reads
writes = COMMANDS.writes


def _read_hyperloglog(keyspace: Keyspace, key: str) -> bytes:
    """
    Return the HyperLogLog at *key*, and add the time of decoding it to the command's cost.

    A missing key gives an empty HyperLogLog.
    """
    string = keyspace.read(key) if keyspace.exists(key) else hyperloglog.EMPTY
    hyperloglog.check_header(string)
    sparse_cost = SPARSE_BYTE_COST * min(len(string), 2 * REGISTERS)
    keyspace.add_command_cost(DENSE_COST if hyperloglog.is_dense(string) else sparse_cost)
    return string


def _store(keyspace: Keyspace, key: str, hll: HyperLogLog) -> None:
    string = hll.to_bytes()
    # `added` is an upper bound on the number of changed bytes.
    keyspace.write(key, string, added=len(string))


def _union(keyspace: Keyspace, key_names: Iterable[str]) -> tuple[bytes, bool]:
    """Return the registers of the union of these keys, and whether any of them is dense."""
    registers = _EMPTY_REGISTERS
    is_dense = False
    # Versions 4 to 8 of the state machine limit the cost of each command. The credit raises that
    # limit for a union.
    keyspace.command_cost -= UNION_COST_CREDIT
    for key in filter(keyspace.exists, dict.fromkeys(key_names)):
        string = _read_hyperloglog(keyspace, key)
        keyspace.add_command_cost(UNION_COST)
        registers = hyperloglog.union(registers, HyperLogLog(string).registers())
        is_dense |= hyperloglog.is_dense(string)
    return registers, is_dense


def _add_batch(keyspace: Keyspace, key: str, batch: Iterable[Sequence[str]]) -> list[int]:
    """Run several PFADDs on one key; *batch* holds the elements of each."""
    hll = HyperLogLog(_read_hyperloglog(keyspace, key))
    has_changed = not keyspace.exists(key)
    results = []
    for elements in batch:
        for element in map(keyspace.features.bytes_of, elements):
            keyspace.add_cost(REGISTER_COST + HASH_BYTE_COST * len(element))
            has_changed |= hll.update_register(*hyperloglog.index_and_rank(element))
        results.append(int(has_changed))
        has_changed = False
    if any(results):
        _store(keyspace, key, hll)
    return results


@writes("PFADD key [element ...]", run_batch=_add_batch)
def _add(keyspace: Keyspace, key: str, *elements: str) -> Result:
    return _add_batch(keyspace, key, [elements])[0]


@reads("PFCOUNT key [key ...]")
def _count(keyspace: Keyspace, key: str, *others: str) -> Result:
    """
    Estimate the number of distinct elements.

    Redis also stores that number in the string as a cache. We do not, because each PFCOUNT would
    then be a replicated write.
    """
    if others:
        registers, _ = _union(keyspace, (key, *others))
    else:
        string = _read_hyperloglog(keyspace, key)
        count = hyperloglog.cached_count(string)
        if count is not None:
            return count
        registers = HyperLogLog(string).registers()
    keyspace.add_command_cost(REGISTER_SCAN_COST)
    return hyperloglog.estimate(registers)


@writes("PFMERGE destinationkey [key ...]")
def _merge(keyspace: Keyspace, destination: str, *key_names: str) -> Result:
    registers, is_dense = _union(keyspace, (destination, *key_names))
    hll = HyperLogLog(_read_hyperloglog(keyspace, destination))
    if is_dense:
        hll.set_registers(registers)
    else:
        nonzero_count = REGISTERS - registers.count(0)
        keyspace.add_command_cost(REGISTER_SCAN_COST + REGISTER_COST * nonzero_count)
        for index in compress(range(REGISTERS), registers):
            hll.update_register(index, registers[index])
    _store(keyspace, destination, hll)
    return True
