"""Tests of ``BlockingReplicatedValue``, which runs a server in a thread of the application."""

import doctest
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import islice, product
from pathlib import Path
from typing import Any, ClassVar

import pytest
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, WAIT_SECONDS_MAX
from tests.chain.test_versions import Counter, CounterByTen, OnlyTheNewest
from tests.live.embedding.test_embedding import make_config
from typing_extensions import override

from multipaxos import (
    BlockingReplicatedValue,
    Change,
    Chosen,
    CommandError,
    CommandForm,
    ConfigError,
    MissedChangesError,
    NotRunningError,
    NotStartedError,
    ReplicatedDict,
    StateMachine,
    StorageError,
    UnknownOutcomeError,
    connect,
)
from multipaxos.embedding import blocking, replicated_value
from multipaxos.instruments.cli.server_harness import wait_until, write_config

pytestmark = pytest.mark.live

BANK_PROGRAM = """
import os
from multipaxos import BlockingReplicatedValue, CommandForm, NotRunningError, StateMachine

class Bank(StateMachine):
    kind = "bank"
    forms = {"DEPOSIT": CommandForm(usage="DEPOSIT amount", arguments_min=1, arguments_max=1)}

    def initial(self):
        return 0

    def apply(self, state, command):
        return state + int(command[1]), state + int(command[1])

bank = BlockingReplicatedValue("A", "cluster.toml", directory="state", state=Bank)
bank.start()
bank.wait_until_ready()
if os.fork() == 0:
    try:
        bank.call("DEPOSIT", 1000)
    except NotRunningError as error:
        print("forked" in str(error), flush=True)
    bank.stop()
    os._exit(0)
os.wait()
print(bank.call("DEPOSIT", 5))
"""


def make_server(
    folder: Path, uid: str, cluster_config: Any, **options: Any
) -> BlockingReplicatedValue:
    """Return a server that is not started yet."""
    options = {"master": True, "timeout_seconds": WAIT_SECONDS_MAX, **options}
    return BlockingReplicatedValue(uid, cluster_config, directory=folder, **options)


@pytest.fixture
def single_server(tmp_path: Path) -> Iterator[BlockingReplicatedValue]:
    """Yield the running server of a one-server cluster."""
    with make_server(tmp_path, "A", make_config("A")) as store:
        yield store


def test_three_servers_share_a_dict_among_threads(tmp_path: Path) -> None:
    cluster_config = make_config()
    threads = set(threading.enumerate())
    with ExitStack() as stack:
        a, b, c = (stack.enter_context(make_server(tmp_path, uid, cluster_config)) for uid in "ABC")
        a.wait_until_ready()
        ReplicatedDict(a, "dict/").set("colours", ["red"])
        with ThreadPoolExecutor(6) as pool:
            counts = list(pool.map(lambda store: store.increment("n"), [a, b, c] * 10))

        assert sorted(counts) == list(range(1, 31))
        assert (list(b.scan("dict/*")), len(c.members())) == (["dict/colours"], 3)
        with connect(cluster_config, timeout_seconds=WAIT_SECONDS_MAX) as client:
            assert ReplicatedDict(client, "dict/").copy() == {"colours": ["red"]}

    assert set(threading.enumerate()) <= threads


@pytest.mark.parametrize("is_embedded", [True, False])
def test_a_watch_from_a_snapshot_has_no_gap(tmp_path: Path, is_embedded: bool) -> None:
    cluster_config = make_config("A")
    with (
        make_server(tmp_path, "A", cluster_config) as embedded,
        connect(cluster_config, timeout_seconds=60) as client,
    ):
        store = embedded if is_embedded else client
        store.set("s/gone", 0, expires_seconds=0.001)
        assert wait_until(lambda: not store.exists("s/gone"), seconds=WAIT_SECONDS_MAX)
        store.set("s/a", 1)
        snapshot = store.get_prefix("s/")
        assert snapshot == {"s/a": "1"}
        store.set_many({"s/b": 2, "other": 3})
        store.delete("s/a")

        view: dict[str, str | None] = dict(snapshot)
        with store.watch(prefix="s/", from_link=snapshot.link) as changes:
            for change in changes:
                assert not change.missed
                view[change.key] = change.value
                if view["s/a"] is None:
                    break

        assert {key: value for key, value in view.items() if value} == {"s/b": "2"}


def test_a_watch_from_a_discarded_link_reports_missed_changes(
    single_server: BlockingReplicatedValue,
) -> None:
    """After a restart, the server no longer has the changes."""
    single_server.set("k", "v")
    single_server.set("k", "w")
    single_server.stop()
    single_server.start()

    (change,) = islice(single_server.watch("k", from_link=1, yield_missed=True), 1)

    assert (change.missed, change.value) == (True, "w")
    with pytest.raises(MissedChangesError):
        next(single_server.watch("k", from_link=1))


@pytest.mark.parametrize("role", ["on_change", "on_halt"])
def test_a_callback_that_is_async_is_refused(tmp_path: Path, role: str) -> None:
    async def callback(_: object) -> None:
        pass

    with pytest.raises(TypeError, match=f"{role} cannot be .* not async"):
        make_server(tmp_path, "A", make_config("A"), **{role: callback})


def test_stopping_ends_watches_and_pending_requests(tmp_path: Path) -> None:
    lone_server = make_server(tmp_path, "A", make_config())
    lone_server.start()
    watch = lone_server.watch()
    with ThreadPoolExecutor() as pool:
        watching = pool.submit(list, watch)
        writing = pool.submit(lone_server.set, "k", "v")
        waiting = pool.submit(lone_server.wait_until_ready)

        lone_server.stop()

        assert watching.result() == []
        for call in (writing, waiting):
            assert isinstance(call.exception(), UnknownOutcomeError | NotRunningError)
    watch.close()
    with pytest.raises(NotRunningError, match="it was stopped"):
        lone_server.get("k")


def test_a_failed_start_leaves_nothing_running(
    single_server: BlockingReplicatedValue, tmp_path: Path
) -> None:
    threads = threading.active_count()
    descriptors = len(os.listdir("/dev/fd"))  # noqa: PTH208

    with pytest.raises(NotStartedError, match="already running"):
        single_server.start()
    with pytest.raises(StorageError):
        make_server(tmp_path, "A", make_config("A")).start()

    assert threading.active_count() <= threads
    assert len(os.listdir("/dev/fd")) <= descriptors  # noqa: PTH208
    assert single_server.set("k", "v")


OLD_WORKER_PROGRAM = """
import sys
from multipaxos import BlockingReplicatedValue
store = BlockingReplicatedValue("A", "cluster.toml", directory=".")
store.start()
store.wait_until_ready()
print(store.set("k", "old"), flush=True)
sys.stdin.read()
"""


@pytest.mark.release
def test_a_start_waits_for_the_process_that_it_replaces(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Old and new processes overlap like this when a web server reloads."""
    write_config(tmp_path / "cluster.toml", make_config("A"), SHORT_TIMEOUT_SETTINGS)
    new = make_server(tmp_path, "A", tmp_path / "cluster.toml")
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        ThreadPoolExecutor() as pool,
        subprocess.Popen([sys.executable, "-c", OLD_WORKER_PROGRAM], cwd=tmp_path, **pipes) as old,
    ):
        assert old.stdout is not None
        assert old.stdout.readline() == b"True\n"
        with monkeypatch.context() as patch:
            patch.setattr(replicated_value, "PREVIOUS_PROCESS_WAIT_SECONDS", 0.1)
            with pytest.raises(StorageError, match=f"held by process {old.pid}"):
                new.start()
        starting = pool.submit(new.start)
        assert wait_until(lambda: "waiting 35 seconds" in caplog.text, seconds=WAIT_SECONDS_MAX)
        assert "use multipaxos.join, which is made for that" in caplog.text

    starting.result()
    assert new.get("k") == "old"
    new.stop()


class RaisingMachine(StateMachine):
    """Raises at each command."""

    kind = "broke"
    forms: ClassVar = {"PAY": CommandForm(usage="PAY")}

    @override
    def initial(self) -> int:
        return 0

    @override
    def apply(self, state: Any, command: Any) -> Any:
        raise ValueError("no such account")


def test_the_traceback_of_a_state_machine_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The caller's error has only the type, on which all servers agree."""
    with make_server(tmp_path, "A", make_config("A"), state=RaisingMachine) as bank:
        assert "ValueError" in str(bank.execute("PAY"))

    assert 'raise ValueError("no such account")' in caplog.text


class RefusingMachine(RaisingMachine):
    """Refuses to pay."""

    forms: ClassVar = {**RaisingMachine.forms, "ASK": CommandForm(usage="ASK")}

    @override
    def refusal(self, command: Any) -> str | None:
        return "ERR not today" if command == ("PAY",) else None


def test_a_command_that_the_state_machine_refuses_is_not_proposed(tmp_path: Path) -> None:
    cluster_config = make_config("A")
    refusals = {"PAY": "not today", "PAY 1": "wrong number", "SING": "unknown command"}
    with (
        make_server(tmp_path, "A", cluster_config, state=RefusingMachine, master=False) as embedded,
        connect(cluster_config, timeout_seconds=WAIT_SECONDS_MAX) as client,
    ):
        first: Any = embedded.execute("ASK")

        for store, (line, reason) in product((embedded, client), refusals.items()):
            with pytest.raises(CommandError, match=reason):
                store.call(*line.split())

        assert embedded.execute("ASK") == Chosen(link=first.link + 1, result=first.result)


def test_an_old_state_machine_version_is_not_needed_after_the_upgrade(tmp_path: Path) -> None:
    """``CounterByTen`` is version 2 of ``Counter``. ``OnlyTheNewest`` no longer has version 1."""
    start = partial(make_server, tmp_path, "A", make_config("A"))
    with start(state=Counter) as counter:
        counter.call("ADD")
    with start(state=CounterByTen) as counter:
        counter.call("ADD")
        counter.set_rule("machine_version", 2)

    with start(state=OnlyTheNewest) as counter:
        assert counter.call("ADD") == 12


def test_on_change_reports_missed_changes_after_a_snapshot_catch_up(tmp_path: Path) -> None:
    """A and B have restarted, so they can only send C a snapshot."""
    start = partial(make_server, tmp_path, cluster_config=make_config(), state="dictionary")
    seen = list[Change]()
    with start("A") as a, start("B"):
        with start("C") as c:
            c.set("k", "old")
        for number in range(5):
            a.set("k", number)

    with start("A"), start("B"), start("C", on_change=seen.append):
        assert wait_until(lambda: any(change.missed for change in seen), seconds=WAIT_SECONDS_MAX)

    assert {(change.key, change.value) for change in seen if change.missed} == {(None, None)}


def test_a_callback_that_calls_the_server_is_refused(tmp_path: Path) -> None:
    """The callback runs in the server's thread, so the call would deadlock."""
    errors: list[Exception] = []

    def on_change(_: object) -> None:
        try:
            store.get("k")
        except NotRunningError as error:
            errors.append(error)

    with make_server(tmp_path, "A", make_config("A"), on_change=on_change) as store:
        store.set("k", "v")
        assert wait_until(lambda: bool(errors), seconds=WAIT_SECONDS_MAX)

    assert "use watch" in str(errors[0])


@pytest.mark.release
def test_a_script_can_define_a_state_machine_fork_and_resume_its_state(tmp_path: Path) -> None:
    write_config(tmp_path / "cluster.toml", make_config("A"), SHORT_TIMEOUT_SETTINGS)
    (tmp_path / "bank.py").write_text(BANK_PROGRAM)

    command = [sys.executable, "-W", "ignore::DeprecationWarning", "bank.py"]
    runs = [
        subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        for _ in range(2)
    ]

    assert [(run.stdout, run.stderr) for run in runs] == [("True\n5\n", ""), ("True\n10\n", "")]


def test_a_state_machine_that_cannot_be_imported_is_refused() -> None:
    class Local(StateMachine):
        pass

    with pytest.raises(ConfigError, match="top level"):
        BlockingReplicatedValue("A", state=Local)
    with pytest.raises(ConfigError, match="subclass of StateMachine"):
        BlockingReplicatedValue("A", state=dict)


def test_the_docstring_example_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_config(tmp_path / "cluster.toml", make_config("A"), SHORT_TIMEOUT_SETTINGS)

    assert doctest.testmod(blocking) == (0, 1)
