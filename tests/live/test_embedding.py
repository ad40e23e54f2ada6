"""Servers inside a program: under asyncio, and under Twisted."""

import asyncio
import doctest
import json
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest
from tests.live.cluster import SETTINGS, WAIT_SECONDS_MAX
from twisted.logger import ILogObserver, LogEvent, globalLogPublisher

from multipaxos import (
    Change,
    CommandError,
    RefusedError,
    ReplicatedValue,
    UnknownOutcomeError,
    connect_async,
)
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.chain.settings import Settings
from multipaxos.configuration.config import Config
from multipaxos.embedding import NotRunningError, replicated_value
from multipaxos.instruments.cli.processes import loopback_servers, write_config
from multipaxos.recipes import AsyncLock
from multipaxos.runtime.node import change_log
from multipaxos.runtime.node.health import Health
from multipaxos.runtime.ports import NotStartedError, StorageError
from multipaxos.runtime.server import Server
from multipaxos.thresholds import GATHERED_MAX

TOO_LARGE = "x" * (16 * 2**20 + 1)

pytestmark = pytest.mark.live


def config(uids: str = "ABC") -> Config:
    """Return a cluster on free ports, with short times."""
    settings = Settings(**SETTINGS)  # type: ignore[arg-type]
    return Config(cluster="embedded", servers=loopback_servers(tuple(uids)), settings=settings)


def servers(directory: Path, uids: str = "ABC", **options: Any) -> list[ReplicatedValue]:
    """Return the servers of a cluster; nothing runs yet."""
    options = {"master": True, "timeout_seconds": WAIT_SECONDS_MAX, **options}
    common = config(uids)
    return [ReplicatedValue(uid, common, directory=directory, **options) for uid in uids]


@asynccontextmanager
async def running(*values: ReplicatedValue) -> AsyncIterator[None]:
    """Run the servers."""
    try:
        for value in values:
            await value.start()
        yield
    finally:
        for value in values:
            await value.stop()


async def until(condition: Callable[[], bool]) -> None:
    """Wait for *condition*."""
    give_up_at = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < give_up_at, "waited in vain"
        await asyncio.sleep(0.01)


def run(main: Awaitable[None]) -> None:
    """Run *main* under asyncio."""

    async def run_it() -> None:
        await main

    asyncio.run(run_it())


def test_three_servers_in_one_program_agree(tmp_path: Path) -> None:
    """Each takes what is asked, and each sees what the others set."""

    async def main() -> None:
        a, b, c = values = servers(tmp_path)
        async with running(*values):
            assert await a.set("hello")
            assert await b.get() == "hello"
            assert await c.compare_and_set("hello", "bye")
            assert not await a.compare_and_set("hello", "again")
            assert (await a.stale_get()).server == "A"
            results = await asyncio.gather(*(v.set(str(n)) for n in range(20) for v in values))
            assert results == [True] * 60
        assert not a.is_running

    run(main())


def test_servers_in_a_program_may_have_other_strategies(tmp_path: Path) -> None:
    """As those that a command starts."""

    async def main() -> None:
        stack: dict[str, Any] = {"extra": ["tests.strategies.own:Favourite"], "without": ["replay"]}
        a, b, c = values = servers(tmp_path, master=False, **stack)
        async with running(*values):
            assert await a.set("hello")
            assert b.server is not None
            assert b.server.replica.leader() == "C"
            assert "replay" not in b.options.strategies
            assert await c.get() == "hello"

    run(main())


def test_requests_of_one_turn_share_a_link(tmp_path: Path) -> None:
    """Up to the batch limit. A lone request does not wait."""

    async def main() -> None:
        (value,) = servers(tmp_path, "A")
        async with running(value):
            await value.set("alone")
            await asyncio.gather(*(value.set(str(n)) for n in range(GATHERED_MAX + 9)))
            assert value.server is not None
            links = json.loads(value.server.history(100))
        counts = [len(each["holds"]["updates"]) for each in links if "updates" in each["holds"]]
        assert counts == [1, GATHERED_MAX, 9]
        told = [
            update["command"][1] for each in links for update in each["holds"].get("updates", ())
        ]
        assert told == ["alone", *map(str, range(GATHERED_MAX + 9))]

    run(main())


def test_a_callback_may_submit_again_at_once(tmp_path: Path) -> None:
    """Twisted runs callbacks within the answer, which may leave before a save."""

    async def main() -> None:
        halted: list[str] = []
        values = servers(tmp_path, on_halt=halted.append)
        async with running(*values):
            await values[0].set("first")
            answers = 0

            def ask(server: Server, caller: int, number: int) -> None:
                def again(outcome: Outcome) -> None:
                    nonlocal answers
                    assert isinstance(outcome, Chosen), outcome
                    answers += 1
                    if number < 10:
                        ask(server, caller, number + 1)

                request_id = RequestID(f"caller-{server.uid}-{caller}", number)
                server.requests.submit(request_id, ("SET", str(number)), again)

            for value in values:
                assert value.server is not None
                for caller in range(2 * GATHERED_MAX):
                    ask(value.server, caller, 1)
            wanted = 0

            def are_further() -> bool:
                return bool(halted) or answers >= wanted

            # On a busy machine all of them may take long; the next part of them does not.
            while wanted < 10 * 6 * GATHERED_MAX and not halted:
                wanted += 6 * GATHERED_MAX
                await until(are_further)
            assert halted == []

    run(main())


def test_without_on_change_a_large_flush_is_not_worked_out_key_by_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a million keys, that would stop the server for seconds."""
    monkeypatch.setattr(change_log, "CHANGES_MAX", 2)
    asked: list[object] = []

    def changes_of(commands: object, *_: object) -> tuple[()]:
        asked.append(commands)
        return ()

    async def main() -> None:
        a, *_ = values = servers(tmp_path, state="dictionary")
        async with running(*values):
            await a.set_many(dict.fromkeys("abc", "1"))
            await until(
                lambda: all(one.server and one.server.replica.snapshot.value for one in values)
            )
            monkeypatch.setattr(change_log, "changes_of", changes_of)
            await a.call("FLUSHDB")
            assert await a.size() == 0
            assert asked == []

    asyncio.run(main())


def test_a_program_gets_each_change_once_and_in_order(tmp_path: Path) -> None:
    """By on_change and by watch, whichever server was asked."""

    async def main() -> None:
        seen: list[Change] = []

        def listen(change: Change) -> None:
            # Whoever joins late catches up, and says that it cannot tell the changes before it.
            if not change.missed:
                seen.append(change)

        a, b, c = values = servers(tmp_path, state="dictionary", on_change=listen)
        async with running(*values):
            for value in values:
                await value.get("k")
            await a.set("k", "0")
            # Each server tells what it has learned itself; B may learn last.
            await until(lambda: len(seen) == 3)
            watch = b.watch("k")
            for number in range(1, 11):
                await c.increment("k")
                await a.set("other", str(number))
            watched = [(await watch.__anext__()).value for _ in range(10)]
            await watch.close()
            await until(lambda: len(seen) == 3 * 21)

        assert watched == [str(number) for number in range(1, 11)]
        assert [value async for value in watch] == []
        places = [(change.link, change.index) for change in seen]
        assert {places.count(place) for place in places} == {3}

    run(main())


def test_a_listener_that_fails_stops_nothing(tmp_path: Path) -> None:
    """The exception is logged, the next change is delivered, and the server keeps running."""
    logged: list[LogEvent] = []
    observer = cast("ILogObserver", logged.append)

    async def main() -> None:
        seen: list[str] = []

        def listen(change: Change) -> None:
            seen.append(change.value)
            if change.value == "1":
                raise LookupError("the listener fails")

        (value,) = servers(tmp_path, "A", on_change=listen)
        async with running(value):
            for number in range(4):
                await value.set(str(number))
            await until(lambda: len(seen) == 4)
        assert seen == ["0", "1", "2", "3"]

    globalLogPublisher.addObserver(observer)
    try:
        run(main())
    finally:
        globalLogPublisher.removeObserver(observer)

    assert [str(event["log_failure"].value) for event in logged if "log_failure" in event] == [
        "the listener fails"
    ]


def test_clients_from_outside_are_served_too(tmp_path: Path) -> None:
    """An embedded server is a server like any other; its addresses are in the configuration."""

    async def main() -> None:
        values = servers(tmp_path)
        address = str(values[1].options.config.server("B").client)
        async with running(*values):
            await values[0].set("hello")
            async with connect_async(address, timeout_seconds=WAIT_SECONDS_MAX) as client:
                assert await client.get() == "hello"
                await client.set("from outside")
            assert await values[2].get() == "from outside"

    run(main())


def test_a_program_may_hold_a_lock(tmp_path: Path) -> None:
    """What works over the network works here."""

    async def main() -> None:
        values = servers(tmp_path, state="dictionary")
        async with running(*values):
            async with AsyncLock(values[0], key="lock") as first:
                assert not await AsyncLock(values[1], key="lock").acquire(timeout_seconds=0)
            async with AsyncLock(values[1], key="lock") as token:
                assert token > first

    run(main())


def test_without_a_majority_the_outcome_is_unknown(tmp_path: Path) -> None:
    """The write may still be applied when the others return."""

    async def main() -> None:
        a, b, c = values = servers(tmp_path, timeout_seconds=WAIT_SECONDS_MAX)
        async with running(*values):
            await a.set("x")
            await b.stop()
            await c.stop()
            a.timeout_seconds = 0.3
            with pytest.raises(UnknownOutcomeError, match=r"no answer within 0\.3 seconds"):
                await a.set("y")
            a.timeout_seconds = WAIT_SECONDS_MAX
            waiting = asyncio.ensure_future(a.set("z"))
            await asyncio.sleep(0)
            await a.stop()
            with pytest.raises(UnknownOutcomeError, match="the server stopped before the answer"):
                await waiting
            with pytest.raises(NotRunningError, match="server A is not running: it was stopped"):
                await a.get()
            for value in values:
                await value.start()
            assert await a.get() in ("x", "y", "z")

    run(main())


def test_a_disk_that_fails_stops_the_server_and_tells_the_program(tmp_path: Path) -> None:
    """Nothing is asked of it any more; the program goes on."""

    async def main() -> None:
        reasons: list[str] = []
        (value,) = servers(tmp_path, "A", on_halt=reasons.append)
        async with running(value):
            await value.set("x")
            assert value.server is not None
            storage: Any = value.server.driver.storage

            def fail(_: object) -> None:
                raise StorageError("the disk is full")

            storage.save, watch = fail, value.watch("k")
            with pytest.raises(UnknownOutcomeError, match="the disk is full"):
                await value.set("y")
            await until(lambda: reasons == ["the disk is full"])
            with pytest.raises(NotRunningError, match="the disk is full"):
                await value.set("z")
            assert [change async for change in watch] == []

    run(main())


def test_a_forgotten_client_can_keep_writing(tmp_path: Path) -> None:
    """The chain forgets it each time, and takes its next request all the same."""
    few = config("A")
    few = replace(few, settings=replace(few.settings, sessions_max=3, queue_max=2))
    address = str(few.server("A").client)

    async def main() -> None:
        others = ReplicatedValue("A", few, directory=tmp_path, timeout_seconds=WAIT_SECONDS_MAX)
        async with running(others), connect_async(address) as value:
            for number in range(10):
                assert await value.set(f"mine {number}")
                # At the same time, so each under a name of its own.
                await asyncio.gather(*(others.set("theirs") for _ in range(6)))

            assert others.server is not None
            assert others.server.replica.snapshot.forgotten_before > 0

    run(main())


def test_an_unstorable_value_is_refused_before_it_is_proposed(tmp_path: Path) -> None:
    """It would stop the server at its next save."""

    async def main() -> None:
        (value,) = servers(tmp_path, "A")
        async with running(value):
            for text, reason in (("\ud800", "lone surrogates"), (TOO_LARGE, "too large")):
                with pytest.raises(RefusedError, match=reason):
                    await value.set(text)
            with pytest.raises(CommandError, match="there is no command"):
                await value.call()
            with pytest.raises(CommandError, match="unknown command"):
                await value.call("SING")
            assert await value.get() is None

    run(main())


# Twisted leaves the socket that it could not bind to the garbage collector.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_failed_start_gets_a_clear_error(tmp_path: Path) -> None:
    """A taken address, a second start, and an unknown state machine."""

    async def main() -> None:
        common = config("A")
        first = ReplicatedValue("A", common, directory=tmp_path / "1")
        second = ReplicatedValue("A", common, directory=tmp_path / "2")
        async with running(first):
            with pytest.raises(NotStartedError, match="cannot listen on"):
                await second.start()
            assert not second.is_running
            with pytest.raises(NotStartedError, match="is already running in this program"):
                await first.start()
        untraced = ReplicatedValue("A", common, directory=tmp_path / "1", trace=tmp_path)
        with pytest.raises(NotStartedError, match="cannot write the trace to"):
            await untraced.start()
        strange = ReplicatedValue("A", common, directory=tmp_path / "1", state="list")
        with pytest.raises(NotStartedError, match="there is no state machine 'list'"):
            await strange.start()
        lucky = ReplicatedValue("A", common, directory=tmp_path / "1", extra=["luck"])
        with pytest.raises(NotStartedError, match="there is no strategy 'luck'"):
            await lucky.start()
        await first.start()
        await first.stop()

    run(main())


UNDER_TWISTED = """
import sys
from twisted.internet.defer import Deferred
from twisted.internet.task import react
from multipaxos import ReplicatedDict, ReplicatedValue

async def main(reactor):
    changes = []
    of_the_program = reactor.callLater(1000, print)
    a, b, c = (
        ReplicatedValue(
            uid, sys.argv[1], directory=sys.argv[2], on_change=changes.append, timeout_seconds=60
        )
        for uid in "ABC"
    )
    for value in (a, b, c):
        await value.start()
    watch = b.watch()
    await a.set("hello")
    print(await b.get(), (await watch.__anext__()).value, await c.compare_and_set("hello", "bye"))
    counts = ReplicatedDict(a, type=int)
    add = a.atomic(lambda: counts.update(n=counts.get("n", 0) + 1))
    for call in [Deferred.fromCoroutine(add()) for _ in range(5)]:
        await call
    assert await a.atomic(counts.copy)() == {"n": 5}
    for value in (a, b, c):
        await value.stop()
    of_the_program.cancel()

react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
"""


def test_it_runs_under_twisted_as_well(tmp_path: Path) -> None:
    """The same methods, in coroutines that Twisted drives."""
    path = tmp_path / "cluster.toml"
    write_config(path, config(), SETTINGS)

    done = subprocess.run(
        [sys.executable, "-c", UNDER_TWISTED, str(path), str(tmp_path / "state")],
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )

    assert (done.stdout, done.stderr) == ("hello hello True\n", "")


def test_the_docstring_example_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is run as it stands, on a cluster of one."""
    monkeypatch.chdir(tmp_path)
    write_config(tmp_path / "cluster.toml", config("A"), SETTINGS)

    failed, tried = doctest.testmod(replicated_value, extraglobs={"asyncio": asyncio})

    assert (failed, tried) == (0, 2)


def test_invalid_arguments_are_refused_at_once(tmp_path: Path) -> None:
    """A server that proposed them could not save them."""

    async def main() -> None:
        (value,) = servers(tmp_path, "A", state="dictionary")
        async with running(value):
            with pytest.raises(TypeError, match="consists of texts"):
                await value.set("k", None)  # type: ignore[arg-type]
            with pytest.raises(RefusedError, match="too large"):
                await value.set_many({"k": "v", "l": TOO_LARGE})
            await value.set("k", "v")
            assert value.is_running

    run(main())


def test_a_bug_stops_the_server_and_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server can no longer be trusted, and no caller is left waiting."""

    async def main() -> None:
        reasons: list[str] = []
        (value,) = servers(tmp_path, "A", on_halt=reasons.append)
        async with running(value):
            assert value.server is not None
            monkeypatch.setattr(value.server.driver.replica, "take_outbox", lambda: 1 / 0)
            with pytest.raises(UnknownOutcomeError, match="there is a bug in the program"):
                await value.set("x")
            await until(lambda: bool(reasons))
            with pytest.raises(NotRunningError, match="there is a bug in the program"):
                await value.get()

    run(main())


def test_a_program_is_warned_where_others_cannot_reach_its_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As the command says it on its console: the server itself seems to be well."""
    module = "multipaxos.embedding.replicated_value"
    monkeypatch.setattr(f"{module}.why_unreachable", lambda _, uid: f"{uid} is 127.0.1.1 here")

    async def main() -> None:
        (value,) = servers(tmp_path, "A")
        with pytest.warns(UserWarning, match="^server A: A is 127.0.1.1 here$"):
            await value.start()
        await value.stop()

    run(main())


def test_closing_a_watch_wakes_its_waiter(tmp_path: Path) -> None:
    """By another task, too."""

    async def main() -> None:
        (value,) = servers(tmp_path, "A")
        async with running(value):
            watch = value.watch()
            waiting = asyncio.ensure_future(anext(watch, None))
            await asyncio.sleep(0)
            await watch.close()
            assert await asyncio.wait_for(waiting, WAIT_SECONDS_MAX) is None

    run(main())


def test_loops_that_are_closed_leave_no_descriptors(tmp_path: Path) -> None:
    """A program may run asyncio again and again."""

    async def main() -> None:
        (value,) = servers(tmp_path, "A")
        async with running(value):
            await value.set("x")

    run(main())
    before = len(list(Path("/proc/self/fd").iterdir()))
    for _ in range(3):
        run(main())

    assert len(list(Path("/proc/self/fd").iterdir())) <= before


CLOCK_SET_BACK = """
import asyncio, sys, time
true_time, back = time.time, [0]
time.time = lambda: true_time() - back[0]
from twisted.internet import defer, task
from multipaxos import ReplicatedValue

async def main(_=None):
    options = dict(directory=sys.argv[2], master=True, without="hand-over", timeout_seconds=100)
    values = {uid: ReplicatedValue(uid, sys.argv[1], **options) for uid in "ABC"}
    for value in values.values():
        await value.start()
    while values["A"].server.replica.master is None:
        await values["A"].set("before")
    back[0] = 86400
    await values.pop(values["A"].server.replica.master).stop()
    for value in values.values():
        print(await value.set("after"))
    for value in values.values():
        await value.stop()

if sys.argv[3] == "asyncio":
    asyncio.run(main())
else:
    task.react(lambda reactor: defer.Deferred.fromCoroutine(main()))
"""


@pytest.mark.parametrize("loop", ["asyncio", "twisted"])
def test_a_new_master_is_elected_after_the_time_of_day_was_set_back(
    tmp_path: Path, loop: str
) -> None:
    """Twisted's own timers would wait a day."""
    path = tmp_path / "cluster.toml"
    write_config(path, config(), SETTINGS)

    command = [sys.executable, "-c", CLOCK_SET_BACK, str(path), str(tmp_path / "state"), loop]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)

    assert done.stdout == "True\nTrue\n", done.stderr


def test_a_bug_outside_the_protocol_stops_the_server_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Here it is in the periodic look at its health, which no request would ever notice."""

    async def main() -> None:
        reasons: list[str] = []
        (value,) = servers(tmp_path, "A", on_halt=reasons.append)
        async with running(value):
            monkeypatch.setattr(Health, "poll", lambda _: 1 / 0)
            await until(lambda: bool(reasons))
            assert "there is a bug" in reasons[0]
            assert "ZeroDivisionError" in caplog.text

    run(main())


def test_an_embedded_server_keeps_the_operators_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """It goes through ``logging``, with the name of each event."""
    caplog.set_level("INFO", "multipaxos")

    async def main() -> None:
        async with ReplicatedValue("A", config("A"), directory=tmp_path) as value:
            await value.wait_until_ready()

    run(main())

    events = {vars(record).get("event") for record in caplog.records}
    assert events >= {"start", "chain", "membership", "rules", "stop"}


def test_an_embedded_server_gives_the_warnings_of_any_server(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """For example, that the chain ignores a changed setting."""
    first = config("A")
    changed = replace(first, settings=replace(first.settings, sessions_max=77))

    async def main() -> None:
        for each in (first, changed):
            async with ReplicatedValue("A", each, directory=tmp_path) as value:
                await value.wait_until_ready()

    run(main())

    assert "settings.sessions_max is 77" in caplog.text
