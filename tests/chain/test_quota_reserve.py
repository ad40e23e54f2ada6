"""
Tests the reserve: space beyond the storage quota that lets workers drain a full job queue.

Workers must write before they can delete, so they may use the reserve, while producers may not.
Version 7 of the state machine classifies requests itself. In later versions, the receiving server
does so in a dry run, and injects the allowed bytes into the request as an argument.
"""

import pickle
import re
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from multipaxos.machines import find_machine
from multipaxos.machines.execution.applying import apply_within_quota
from multipaxos.machines.execution.arguments import bind_to_database
from multipaxos.machines.keyspace.cost import COMMAND_MEMORY_BYTES_MAX, REQUEST_COST_MAX
from multipaxos.machines.keyspace.injected_arguments import (
    InjectedArguments,
    inject_arguments,
    split_injected,
)
from multipaxos.machines.keyspace.quota import ENTRY_BYTES, MIB, is_over_quota, measure_state
from multipaxos.machines.pipelines import pack_conditional_transaction, pack_pipeline
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts import value_from_bytes
from multipaxos.runtime.node.requests.cost_estimates import prepare_dry_run
from multipaxos.runtime.node.requests.quota_reserve import annotate_with_reserve

MACHINE = find_machine("dictionary")  # The state machine that executes Redis commands.
RESERVE_BYTES = MIB // 8
NONE = 0
HALF = RESERVE_BYTES // 2
ALL = RESERVE_BYTES
LONG_VALUE = "x" * 500


def parse_commands(line: str) -> list[Command]:
    """Split *line* into commands at semicolons, and replace X by LONG_VALUE."""
    return [tuple(re.sub(r"\bX\b", LONG_VALUE, command).split()) for command in line.split(";")]


class Store:
    """A state under a quota of 1 MiB."""

    def __init__(self, version: int = 7) -> None:
        self.machine = MACHINE.of_version(version)
        self.measured = measure_state(self.machine.initial())

    def apply(self, request: Command, quota_mib: int = 1) -> Result:
        """Apply *request* with the part of the reserve that a server would grant it."""
        snapshot = SimpleNamespace(tally=lambda: self.measured)
        replica: Any = SimpleNamespace(machine=self.machine, snapshot=snapshot, time_to_read_at=int)
        estimate = prepare_dry_run(
            replica, request, REQUEST_COST_MAX, COMMAND_MEMORY_BYTES_MAX, computes_reserve=True
        )()
        request = annotate_with_reserve(
            self.machine, request, estimate.reserve_fractions, quota_mib
        )
        self.measured, result, _, _ = apply_within_quota(
            quota_mib, self.machine, self.measured, request, time=0
        )
        return result

    def try_write(self, line: str) -> bool:
        """Apply *line*, as a transaction if it has several commands; return whether it fit."""
        first, *more = commands = parse_commands(line)
        return not is_over_quota(
            self.apply(pack_conditional_transaction([], commands) if more else first)
        )

    def fill(self, size: int) -> None:
        """Pad the state to exactly *size* bytes."""
        missing = size - self.measured.bytes - ENTRY_BYTES - len("pad")
        self.apply(("SET", "pad", "x" * missing), quota_mib=0)


def store_with_tasks(size: int, version: int = 7) -> Store:
    """Return a store of that *size* with a queue, a schedule, and the record of a taken task."""
    store = Store(version)
    assert store.try_write("RPUSH queue a b; ZADD due 1 c 2 d; HSET records e task; SADD taken e f")
    store.try_write("XADD jobs 1 a X; XGROUP CREATE jobs g 0; XGROUP CREATECONSUMER jobs g ann")
    store.fill(size)
    return store


@pytest.mark.slow
@pytest.mark.parametrize(
    "line, reserve",
    [
        ("LPUSH queue X", NONE),
        ("SADD queues queue; LPUSH queue X", NONE),
        ("HSET records g X; RPUSH queue g", NONE),
        ("ZADD due 3 X", NONE),
        ("HSET job data X status scheduled; ZADD due 3 job", NONE),
        ("LPOP queue; RPUSH queue X X", NONE),
        ("SET key X", NONE),
        ("XADD jobs 2 a X", NONE),
        ("XADD result 1 a X; EXPIRE result 9", HALF),
        ("XREADGROUP GROUP g ann STREAMS jobs >; SETEX seen 9 X", ALL),
        ("XREADGROUP GROUP g ann NOACK STREAMS jobs >; SETEX seen 9 X", ALL),
        ("XADD jobs MAXLEN 1 2 a X b X", HALF),
        ("RPOPLPUSH queue active; XADD events 1 a X", ALL),
        ("SET key X; SET other X EX 9", NONE),
        ("SETEX result 9 X; PUBLISH result X", HALF),
        ("SET mutex X NX PX 9", HALF),
        ("LPUSH result X; EXPIRE result 9", HALF),
        ("HSET worker a X b c; EXPIRE worker 9; SADD workers worker", HALF),
        ("HSET records g X", HALF),
        ("ZADD index 1 g; HSET records g X", ALL),
        ("ZADD index 1 g; HSET new g X", ALL),
        ("LPOP queue; SADD taken X", ALL),
        ("RPOPLPUSH queue active; SET lock X PX 9", ALL),
        ("ZREM due c; LPUSH queue X", ALL),
        ("LPUSH queue a; HSET job a X b X; XTRIM jobs MAXLEN 0", NONE),
        ("XDEL jobs 1; XADD dead 1 a X", ALL),
    ],
)
def test_a_request_gets_its_part_of_the_reserve(line: str, reserve: int) -> None:
    """Version 7 has a small reserve for unrecognized queues, and version 6 has no reserve."""
    half_full = store_with_tasks(MIB // 2)
    assert half_full.try_write(line)
    size_max = MIB + reserve - (half_full.measured.bytes - MIB // 2)

    assert store_with_tasks(size_max).try_write(line)
    assert not store_with_tasks(size_max + 1).try_write(line)
    for excess in (0, 1):
        current_version = store_with_tasks(MIB // 2, MACHINE.version)
        current_version.measured.bytes = (
            size_max - reserve + reserve * 64 * MIB // RESERVE_BYTES + excess
        )
        assert current_version.try_write(line) == (not excess)
    uses_streams = any(command[0].startswith("X") for command in parse_commands(line))
    if not uses_streams:  # Version 6 has no streams.
        assert store_with_tasks(size_max, 6).try_write(line) == (reserve == NONE)


# Messages and commands of the job queue libraries that the servers recognize.
CELERY = '{"headers": {"retries": %d, "root_id": "a", "parent_id": %s}}'
KOMBU = '{"headers": {}, "properties": {"correlation_id": "a", %s"delivery_mode": 1}}'
SIDEKIQ = '{"args":[{"retry_count":1,"created_at":1}],"jid":"a","created_at":%s,"enqueued_at":%s}'
DRAMATIQ = '{"kwargs":{"retries":1},"options":{%s},"message_timestamp":1800000000000}'
DRAMATIQ_ENQUEUE = "ZADD dramatiq:__heartbeats__ %d w; HSET dramatiq:q.msgs 1 M; RPUSH dramatiq:q 1"
HUEY = (
    b"\x80\x05\x95k\0\0\0\0\0\0\0\x8c\rhuey.registry\x94\x8c\x07Message\x94\x93\x94("
    b"\x8c\x02id\x94\x8c\x08app.task\x94%bK\0K\0N\x8c\x08datetime\x94"
)
"""The start of a pickled task, whose first argument is a time."""
HUEY_NOW = HUEY % b"N"
HUEY_LATER = HUEY % b"\x8c\x08datetime\x94"
DIGEST = "0123456789abcdef" * 2
SETUP_COMMANDS = (
    "HSET rq:job:old data x; XADD jobs 1 a X; XGROUP CREATE jobs g 0; RPUSH queue a b;"
    "RPUSH own:q:active 7 repeat:a:9; MSET own:q:7:lock a own:q:repeat:a:9:lock a page:7:lock a"
)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line, message, reserve_eighths",
    [
        ("SETEX cached 9 X", "", 0),
        ("LPUSH celery M", CELERY % (0, "null"), 0),
        ("LPUSH celery M", CELERY % (0, '"a"'), 4),
        ("LPUSH celery M", CELERY % (1, '"a"'), 8),
        ("SETEX celery-task-meta-a 9 X", "", 7),
        ("ZADD unacked_index 1 a; HSET unacked a M", CELERY % (0, "null"), 8),
        ("SADD _kombu.binding.celery X", "", 8),
        ("LPUSH queue:q M", SIDEKIQ % (1800000000.5, 1800000000.51), 0),
        ("LPUSH queue:q M", SIDEKIQ % (1800000000500, 1800000000510), 0),
        ("LPUSH queue:q M", SIDEKIQ % (1800000000.5, 1800000001.5), 8),
        ("RPUSH queue:q M", SIDEKIQ % (1800000000.5, 1800000000.51), 8),
        ("ZADD schedule 9 M", '{"jid":"a","created_at":1800000000.5}', 0),
        ("ZADD retry 9 M", '{"jid":"a","retry_count":0}', 8),
        (DRAMATIQ_ENQUEUE % 1800000000010, DRAMATIQ % "", 0),
        (DRAMATIQ_ENQUEUE % 1800000001000, DRAMATIQ % "", 8),
        (DRAMATIQ_ENQUEUE % 1800000000010, DRAMATIQ % '"retries":1', 8),
        ("HSET rq:job:new data X; RPUSH rq:queue:q new", "", 0),
        ("HSET rq:job:old ended X; ZADD rq:finished:q 9 old", "", 8),
        ("INCR bull:q:id; HSET bull:q:2 data X; LPUSH bull:q:wait 2", "", 0),
        ("INCR bull:q:id; ZADD bull:q:repeat 9 a; HSET bull:q:repeat:a:9 data X", "", 8),
        ("LREM own:q:active 1 1; ZADD own:q:delayed 9 1; XADD own:q:events 1 a X", "", 8),
        ("RPUSH own:q:7:logs X", "", 8),
        ("RPUSH own:q:8:logs X", "", 0),
        ("HSET own:q:7 progress 5; XADD own:q:events 1 a X", "", 8),
        ("HSET own:q:repeat:a:9 data X", "", 8),
        ("SETEX page:7 9 X", "", 0),
        ("ZADD own:__heartbeats__ 9 w; LPOP queue; SADD own:__acks__.w.q a", "", 8),
        (DRAMATIQ_ENQUEUE.replace("dramatiq", "own") % 1800000000010, DRAMATIQ % "", 0),
        ("DEL M; LPUSH M X; PEXPIRE M 9", DIGEST, 7),
        ("DEL M; LPUSH M X; PEXPIRE M 9", "dramatiq-results:q:a:1", 7),
        ("DEL M; LPUSH M X; PEXPIRE M 9", "cached", 0),
        ("SETEX M 9 X", DIGEST, 0),
        ("LPUSH replies M", KOMBU % "", 7),
        ("LPUSH celery M", KOMBU % '"reply_to": "b", ', 0),
        ("ZADD unacked_index_own 1 a; HSET unacked_own a M", CELERY % (0, "null"), 8),
        (
            "SET id M",
            value_from_bytes(pickle.dumps({"is_err": False, "return_value": LONG_VALUE})),
            7,
        ),
        ("SET id M EX 9", '{"is_err": false}', 7),
        ("SET id M", '{"is_error": false}', 0),
        ("PSETEX own:health-check 9 M", "Jan-01 10:00:00 j_complete=0 j_failed=0", 8),
        ("LPUSH huey.redis.app M", value_from_bytes(HUEY_NOW), 0),
        ("LPUSH huey.redis.app M", value_from_bytes(HUEY_LATER), 4),
        ("ZADD huey.redis.app 0 M", value_from_bytes(bytes(8) + HUEY_LATER), 4),
        ("ZADD huey.schedule.app 9 M", value_from_bytes(HUEY_LATER), 8),
        ("HSET huey.results.app id X", "", 7),
        ("SET huey.r.app.id X EX 9", "", 7),
        ("SET autoclaim:g:jobs X NX", "", 8),
        ("XREADGROUP GROUP g ann STREAMS jobs >", "", 8),
        ("BRPOPLPUSH queue new 0", "", 8),
        ("LMOVE queue new RIGHT LEFT; LPUSH queue X", "", 0),
    ],
)
@pytest.mark.parametrize("quota_mib, reserve_mib, database", [(1, 64, 0), (2048, 2048, 3)])
def test_a_job_queue_may_use_the_reserve_for_existing_tasks_but_not_for_new_ones(
    line: str, message: str, reserve_eighths: int, quota_mib: int, reserve_mib: int, database: int
) -> None:
    """M stands for *message*. The reserve for unrecognized queues is used up."""
    commands = [
        tuple(message if argument == "M" else argument for argument in command)
        for command in parse_commands(line)
    ]
    request = bind_to_database(MACHINE, pack_conditional_transaction([], commands), database)

    def fits(size: int, version: int = 7) -> bool:
        store = Store(version)
        setup = pack_conditional_transaction([], parse_commands(SETUP_COMMANDS))
        store.apply(bind_to_database(MACHINE, setup, database))
        store.measured.bytes = size
        return not is_over_quota(store.apply(request, quota_mib))

    ceiling = MIB * (quota_mib + reserve_mib * reserve_eighths // 8)
    assert fits(ceiling - 2000)
    assert not fits(max(ceiling, quota_mib * (MIB + RESERVE_BYTES)))
    with_full_reserve = MIB * (quota_mib + reserve_mib)
    with_half_reserve = MIB * (quota_mib + reserve_mib // 2)
    assert fits((with_full_reserve if reserve_eighths > 4 else ceiling) - 2000, MACHINE.version)
    assert not fits(
        with_full_reserve if reserve_eighths > 4 else with_half_reserve, MACHINE.version
    )


@pytest.mark.slow
def test_a_consumer_group_drains_a_stream_that_has_filled_the_store() -> None:
    """The group is created late, a consumer dies, and a cache competes for the reserve."""
    store = Store()
    added = 0
    done: list[str] = []
    while store.try_write("XADD jobs 1-* a X b X c X d X"):
        added += 1
    while store.try_write(f"SETEX {store.measured.bytes} 9 X"):
        pass
    assert store.try_write("XGROUP CREATE jobs g 0")
    assert store.try_write("XREADGROUP GROUP g a COUNT 9 STREAMS jobs >")

    reply: Any = [store.apply(parse_commands("XAUTOCLAIM jobs g the-next-worker 0 0")[0])]
    while reply:
        ids = [entry[0] for entry in reply[0][1]]
        assert store.apply(("XACK", "jobs", "g", *ids)) == store.apply(("XDEL", "jobs", *ids))
        done += ids
        reply = store.apply(parse_commands("XREADGROUP GROUP g b COUNT 50 STREAMS jobs >")[0])

    assert done == [f"1-{number}" for number in range(added)]
    assert store.measured.bytes < RESERVE_BYTES


def test_the_current_machine_grants_only_the_reserve_that_a_request_states() -> None:
    store = store_with_tasks(MIB, MACHINE.version)
    result = "SETEX", "celery-task-meta-a", "9", LONG_VALUE

    def fits(request: Command) -> bool:
        return not is_over_quota(apply_within_quota(1, MACHINE, store.measured, request, time=0)[1])

    assert not fits(result)
    assert not fits(inject_arguments(result, InjectedArguments(reserve_bytes=100)))
    assert fits(inject_arguments(("SET", "key", LONG_VALUE), InjectedArguments(reserve_bytes=1000)))


@pytest.mark.parametrize("version", [7, MACHINE.version])
def test_a_push_gains_nothing_from_a_pop_in_the_same_pipeline(version: int) -> None:
    """The commands may come from different clients."""
    store = store_with_tasks(MIB, version)
    commands = parse_commands("LPOP queue; LPUSH queue X; SETEX result 9 X")

    results = store.apply(pack_pipeline(commands, reads=False))

    assert isinstance(results, tuple)
    assert [*map(is_over_quota, results)] == [False, True, False]


@pytest.mark.slow
@pytest.mark.no_coverage
def test_workers_record_every_task_while_others_take_all_free_space() -> None:
    store = Store()
    rng = Random(0)
    taken: list[str] = []
    payload = "x" * 8000

    def compete() -> None:
        while store.try_write(f"LPUSH queue {payload}") or store.try_write(
            f"SETEX {rng.random()} 9 X"
        ):
            pass

    compete()
    for number in range(100):
        task = store.apply(("RPOP", "queue"))
        assert task == payload
        compete()
        assert store.try_write(f"ZADD index 1 {number}; HSET records {number} {task}")
        taken.append(str(number))
        if len(taken) > 4:
            done = taken.pop(0)
            assert store.try_write(f"ZREM index {done}; HDEL records {done}")
        assert store.measured.bytes <= MIB + RESERVE_BYTES


@pytest.mark.parametrize(
    "injected",
    [
        InjectedArguments(),
        InjectedArguments(database=3),
        InjectedArguments(0, 100),
        InjectedArguments(3, 100, 500),
    ],
)
def test_injected_arguments_round_trip(
    injected: InjectedArguments,
) -> None:
    command = "APPEND", "key", "text"

    assert split_injected(inject_arguments(command, injected)) == (command, injected)
