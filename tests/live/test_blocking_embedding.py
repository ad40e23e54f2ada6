"""Servers inside an ordinary program, each in a thread of its own."""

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
from tests.chain.test_versions import Counter, CounterByTen, OnlyTheNewest
from tests.live.cluster import SETTINGS, WAIT_SECONDS_MAX
from tests.live.test_embedding import config
from typing_extensions import override

from multipaxos import (
    BlockingReplicatedValue,
    Change,
    Chosen,
    CommandError,
    CommandForm,
    ConfigError,
    NotRunningError,
    NotStartedError,
    ReplicatedDict,
    StateMachine,
    StorageError,
    UnknownOutcomeError,
    connect,
)
from multipaxos.embedding import blocking, replicated_value
from multipaxos.instruments.cli.processes import wait_until, write_config

pytestmark = pytest.mark.live

BANK = """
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


def server(folder: Path, uid: str, common: Any, **options: Any) -> BlockingReplicatedValue:
    """Return a server that is not started yet."""
    options = {"master": True, "timeout_seconds": WAIT_SECONDS_MAX, **options}
    return BlockingReplicatedValue(uid, common, directory=folder, **options)


@pytest.fixture
def one(tmp_path: Path) -> Iterator[BlockingReplicatedValue]:
    """Give a running cluster of one."""
    with server(tmp_path, "A", config("A")) as value:
        yield value


def test_three_servers_share_a_dict_among_threads(tmp_path: Path) -> None:
    """A client finds them by their configuration. No thread is left afterwards."""
    common, threads = config(), set(threading.enumerate())
    with ExitStack() as stack:
        a, b, c = (stack.enter_context(server(tmp_path, uid, common)) for uid in "ABC")
        a.wait_until_ready()
        ReplicatedDict(a)["colours"] = ["red"]
        with ThreadPoolExecutor(6) as pool:
            counts = list(pool.map(lambda each: each.increment("n"), [a, b, c] * 10))

        assert sorted(counts) == list(range(1, 31))
        assert (list(b.scan("dict/*")), len(c.members())) == (["dict/colours"], 3)
        with connect(common, timeout_seconds=WAIT_SECONDS_MAX) as client:
            assert ReplicatedDict(client).copy() == {"colours": ["red"]}

    assert set(threading.enumerate()) <= threads


@pytest.mark.parametrize("is_embedded", [True, False])
def test_a_watch_from_a_snapshot_has_no_gap(tmp_path: Path, is_embedded: bool) -> None:
    """What changed between the read and the watch is reported; an expired key is not read."""
    common = config("A")
    with server(tmp_path, "A", common) as own, connect(common, timeout_seconds=60) as client:
        store = own if is_embedded else client
        store.set("s/gone", 0, expires_seconds=0.001)
        assert wait_until(lambda: not store.exists("s/gone"), seconds=WAIT_SECONDS_MAX)
        store.set("s/a", 1)
        found = store.get_prefix("s/")
        assert found == {"s/a": "1"}
        store.set_many({"s/b": 2, "other": 3})
        store.delete("s/a")

        view: dict[str, str | None] = dict(found)
        with store.watch(prefix="s/", from_link=found.link) as changes:
            for change in changes:
                assert not change.missed
                view[change.key] = change.value
                if view["s/a"] is None:
                    break

        assert {key: value for key, value in view.items() if value} == {"s/b": "2"}


def test_a_watch_from_a_forgotten_link_reports_a_miss(one: BlockingReplicatedValue) -> None:
    """After a restart, the server no longer has the changes."""
    one.set("k", "v")
    one.set("k", "w")
    one.stop()
    one.start()

    (change,) = islice(one.watch("k", from_link=1), 1)

    assert (change.missed, change.value) == (True, "w")


def test_stopping_ends_watches_and_open_requests(tmp_path: Path) -> None:
    """Nobody waits for a thread that is gone."""
    alone = server(tmp_path, "A", config())
    alone.start()
    watch = alone.watch()
    with ThreadPoolExecutor() as pool:
        watching, writing = pool.submit(list, watch), pool.submit(alone.set, "k", "v")
        waiting = pool.submit(alone.wait_until_ready)

        alone.stop()

        assert watching.result() == []
        for call in (writing, waiting):
            assert isinstance(call.exception(), UnknownOutcomeError | NotRunningError)
    watch.close()
    with pytest.raises(NotRunningError, match="it was stopped"):
        alone.get("k")


def test_a_failed_start_leaves_nothing_running(
    one: BlockingReplicatedValue, tmp_path: Path
) -> None:
    """A second start, or a second server on the same state, is refused."""
    threads, descriptors = threading.active_count(), len(os.listdir("/dev/fd"))  # noqa: PTH208

    with pytest.raises(NotStartedError, match="already running"):
        one.start()
    with pytest.raises(StorageError):
        server(tmp_path, "A", config("A")).start()

    assert threading.active_count() <= threads
    assert len(os.listdir("/dev/fd")) <= descriptors  # noqa: PTH208
    assert one.set("k", "v")


OLD_WORKER = """
import sys
from multipaxos import BlockingReplicatedValue
store = BlockingReplicatedValue("A", "cluster.toml", directory=".")
store.start()
store.wait_until_ready()
print(store.set("k", "old"), flush=True)
sys.stdin.read()
"""


def test_a_start_waits_for_the_process_that_it_replaces(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As at a web server's reload. If the other one stays, the start fails in the end."""
    write_config(tmp_path / "cluster.toml", config("A"), SETTINGS)
    new = server(tmp_path, "A", tmp_path / "cluster.toml")
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        ThreadPoolExecutor() as pool,
        subprocess.Popen([sys.executable, "-c", OLD_WORKER], cwd=tmp_path, **pipes) as old,
    ):
        assert old.stdout is not None
        assert old.stdout.readline() == b"True\n"
        with monkeypatch.context() as patch:
            patch.setattr(replicated_value, "PREDECESSOR_SECONDS_MAX", 0.1)
            with pytest.raises(StorageError, match=f"held by process {old.pid}"):
                new.start()
        starting = pool.submit(new.start)
        assert wait_until(lambda: "waiting 35 seconds" in caplog.text, seconds=WAIT_SECONDS_MAX)
        assert "use multipaxos.join, which is made for that" in caplog.text

    starting.result()
    assert new.get("k") == "old"
    new.stop()


class Broke(StateMachine):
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
    with server(tmp_path, "A", config("A"), state=Broke) as bank:
        assert "ValueError" in str(bank.execute("PAY"))

    assert 'raise ValueError("no such account")' in caplog.text


class Picky(Broke):
    """Refuses to pay."""

    forms: ClassVar = {**Broke.forms, "ASK": CommandForm(usage="ASK")}

    @override
    def refusal(self, command: Any) -> str | None:
        return "ERR not today" if command == ("PAY",) else None


def test_a_command_that_the_machine_refuses_takes_no_link(tmp_path: Path) -> None:
    """Neither from the program itself nor from a client."""
    common = config("A")
    refusals = {"PAY": "not today", "PAY 1": "wrong number", "SING": "unknown command"}
    with (
        server(tmp_path, "A", common, state=Picky, master=False) as own,
        connect(common, timeout_seconds=WAIT_SECONDS_MAX) as client,
    ):
        first: Any = own.execute("ASK")

        for store, (line, reason) in product((own, client), refusals.items()):
            with pytest.raises(CommandError, match=reason):
                store.call(*line.split())

        assert own.execute("ASK") == Chosen(link=first.link + 1, result=first.result)


def test_the_earlier_version_of_a_machine_is_not_needed_after_the_switch(tmp_path: Path) -> None:
    """A restart applies no link from before it."""
    start = partial(server, tmp_path, "A", config("A"))
    with start(state=Counter) as counter:
        counter.call("ADD")
    with start(state=CounterByTen) as counter:
        counter.call("ADD")
        counter.set_rule("machine_version", 2)

    with start(state=OnlyTheNewest) as counter:
        assert counter.call("ADD") == 12


def test_a_listener_is_told_that_its_server_has_skipped_changes(tmp_path: Path) -> None:
    """The others have restarted, so they can only send their state."""
    start, seen = partial(server, tmp_path, common=config(), state="dictionary"), list[Change]()
    with start("A") as a, start("B"):
        with start("C") as c:
            c.set("k", "old")
        for number in range(5):
            a.set("k", number)

    with start("A"), start("B"), start("C", on_change=seen.append):
        assert wait_until(lambda: any(one.missed for one in seen), seconds=WAIT_SECONDS_MAX)

    assert {(one.key, one.value) for one in seen if one.missed} == {(None, None)}


def test_a_callback_that_calls_the_server_is_refused(tmp_path: Path) -> None:
    """It would wait for its own thread."""
    errors: list[Exception] = []

    def on_change(_: object) -> None:
        try:
            value.get("k")
        except NotRunningError as error:
            errors.append(error)

    with server(tmp_path, "A", config("A"), on_change=on_change) as value:
        value.set("k", "v")
        assert wait_until(lambda: bool(errors), seconds=WAIT_SECONDS_MAX)

    assert "use watch" in str(errors[0])


def test_a_script_runs_its_own_class_and_forks(tmp_path: Path) -> None:
    """The child leaves the server to the parent. The script ends without stop(), and resumes."""
    write_config(tmp_path / "cluster.toml", config("A"), SETTINGS)
    (tmp_path / "bank.py").write_text(BANK)

    command = [sys.executable, "-W", "ignore::DeprecationWarning", "bank.py"]
    runs = [
        subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        for _ in range(2)
    ]

    assert [(run.stdout, run.stderr) for run in runs] == [("True\n5\n", ""), ("True\n10\n", "")]


def test_a_state_machine_that_cannot_be_imported_is_refused() -> None:
    """With a sentence that says what to do."""

    class Local(StateMachine):
        pass

    with pytest.raises(ConfigError, match="top level"):
        BlockingReplicatedValue("A", state=Local)
    with pytest.raises(ConfigError, match="subclass of StateMachine"):
        BlockingReplicatedValue("A", state=dict)


def test_the_docstring_example_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is run as it stands, on a cluster of one."""
    monkeypatch.chdir(tmp_path)
    write_config(tmp_path / "cluster.toml", config("A"), SETTINGS)

    assert doctest.testmod(blocking) == (0, 1)
