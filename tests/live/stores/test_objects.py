"""Typed dicts and atomic functions on real servers, and an application that uses them."""

import asyncio
import inspect
import json
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX
from tests.docs.commands import environment

from multipaxos import (
    BlockingReplicatedValue,
    CommandError,
    ReplicatedDict,
    ReplicatedValue,
    connect,
    connect_async,
)
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import (
    free_ports,
    loopback_servers,
    wait_until,
    write_config,
)
from multipaxos.testing import SINGLE_SERVER_SETTINGS

pytestmark = pytest.mark.live

HALL = Path(__file__).with_name("hall")
"""The example's Python files. Their suffix ``.txt`` keeps pytest from collecting them here."""

TRANSFER_PROGRAM = """
import asyncio, os, random, sys, uuid
from multipaxos import ClientError, ReplicatedDict, ReplicatedValue, UnknownOutcomeError

store = ReplicatedValue(os.environ["SERVER"], "cluster.toml", directory="state", master=True)
accounts = ReplicatedDict(store, "accounts/", type=int)
receipts = ReplicatedDict(store, "receipts/", type=int)

@store.atomic
def transfer(receipt, payer, payee):
    if sum(filter(None, accounts.get_many(*"abcd"))):
        print("torn", receipt, flush=True)
    accounts[payer] = accounts.get(payer, 0) - 1
    accounts[payee] = accounts.get(payee, 0) + 1
    receipts[receipt] = receipts.get(receipt, 0) + 1

async def keep_transferring():
    while True:
        try:
            await transfer(receipt := uuid.uuid4().hex, *random.sample("abcd", 2))
            print("made", receipt, flush=True)
        except UnknownOutcomeError:
            pass
        except ClientError:
            print("failed", receipt, flush=True)

async def main():
    async with store:
        await asyncio.gather(*(keep_transferring() for _ in range(8)))

asyncio.run(main())
"""

TYPE_CHECKED_PROGRAM = """
from multipaxos import AsyncStore, BlockingReplicatedValue, ReplicatedDict, Store

BlockingReplicatedValue("A", mastre=True)  # type: ignore[call-arg]

async def use(store: Store, other: AsyncStore) -> None:
    counts = ReplicatedDict(store, "dict/", type=list[int])
    plain: ReplicatedDict = ReplicatedDict(store, "dict/")
    ReplicatedDict(store, "dict/")["a"] = plain["a"] = counts["a"] = [1]
    counts["a"] = ["one"]  # type: ignore[list-item]
    counts.pop("a").upper()  # type: ignore[attr-defined]

    def first(key: str) -> int:
        return counts[key][0]

    store.atomic(first)(1)  # type: ignore[arg-type]
    store.atomic(first)("a").upper()  # type: ignore[attr-defined]
    (await other.atomic(first)("a")).upper()  # type: ignore[attr-defined]
"""


class EmbeddingProcesses:
    """Three programs in *directory* that each embed a server, and print into a file."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self._stack = stack
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.config = directory / "cluster.toml"
        write_config(self.config, Config(cluster="main", servers=loopback_servers("ABC")))

    def start(self, uid: str, *arguments: str) -> None:
        """Run Python with *arguments* as server *uid*."""
        variables = environment(self.directory) | {"SERVER": uid, "CONFIG": str(self.config)}
        with (self.directory / uid).open("a") as file:
            self.running[uid] = process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.directory,
                env=variables,
                stdout=file,
                stderr=file,
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def kill(self, uid: str) -> None:
        self.running[uid].kill()
        self.running.pop(uid).wait()

    def printed(self, uid: str) -> str:
        return (self.directory / uid).read_text()

    def wait_for(self, text: str, uids: str, count: int = 1) -> str:
        """Wait until one of the servers *uids* has printed *text* *count* times, and return it."""
        matching_uids = wait_until(
            lambda: [uid for uid in uids if self.printed(uid).count(text) >= count],
            seconds=WAIT_SECONDS_MAX,
        )
        assert matching_uids, [self.printed(uid)[-2000:] for uid in uids]
        return matching_uids[0]


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[EmbeddingProcesses]:
    """Write the example's files, and kill all programs afterwards."""
    for path in HALL.glob("*.py.txt"):
        shutil.copy(path, tmp_path / path.stem)
    with ExitStack() as stack:
        yield EmbeddingProcesses(tmp_path, stack)


def book(port: int, seat: str, who: str, price: str) -> object:
    """Book a seat at the web server on *port*, and return its decoded answer."""
    body = json.dumps({"who": who, "price": price})
    with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)) as connection:
        connection.request("POST", f"/seats/{seat}", body, {"Content-Type": "application/json"})
        return json.load(connection.getresponse())


@pytest.mark.release
def test_a_web_service_survives_a_crash_of_its_leader(
    programs: EmbeddingProcesses,
) -> None:
    ports = dict(zip("ABC", free_ports(3, socket.SOCK_STREAM), strict=True))
    for uid, port in ports.items():
        programs.start(uid, "-m", "uvicorn", "app:app", "--port", str(port))
    for uid in ports:
        programs.wait_for("Uvicorn running", uid)
    programs.wait_for("report: 0", "ABC")
    assert book(ports["A"], "7F", "Ada", "12.50") == "7F is yours"

    programs.kill(programs.wait_for("report: 1", "ABC"))

    new_leader = programs.wait_for("report: 1", "".join(programs.running))
    assert book(ports[new_leader], "7F", "Bob", "9") == {"detail": "Ada has that seat"}
    assert book(ports[new_leader], "7G", "Bob", "9") == "7G is yours"


def test_an_application_is_tested_with_the_pytest_fixture(programs: EmbeddingProcesses) -> None:
    programs.start("A", "-m", "pytest", "test_hall.py")

    assert programs.running["A"].wait() == 0, programs.printed("A")


@pytest.mark.release
def test_mypy_checks_values_arguments_and_results(programs: EmbeddingProcesses) -> None:
    """In strict mode, each of the program's ignored errors must really occur."""
    programs.start("A", "-m", "mypy", "--strict", "-c", TYPE_CHECKED_PROGRAM)

    assert programs.running["A"].wait() == 0, programs.printed("A")


@pytest.mark.release
def test_transfers_stay_atomic_while_each_process_is_killed(programs: EmbeddingProcesses) -> None:
    def wait_for_transfers() -> None:
        for uid in programs.running:
            programs.wait_for("made", uid, programs.printed(uid).count("made") + 30)

    for uid in "ABC":
        programs.start(uid, "-c", TRANSFER_PROGRAM)
    for uid in "ABC":
        wait_for_transfers()
        programs.kill(uid)
        wait_for_transfers()
        programs.start(uid, "-c", TRANSFER_PROGRAM)
    wait_for_transfers()

    log_lines = [line.split() for uid in "ABC" for line in programs.printed(uid).split("\n")[:-1]]
    with connect(programs.config, timeout_seconds=WAIT_SECONDS_MAX) as store:
        receipts = ReplicatedDict(store, "receipts/").copy()
    assert {*receipts.values()} == {1}
    for outcome, receipt in (fields for fields in log_lines if len(fields) == 2):
        assert outcome == ("made" if receipt in receipts else "failed")


@pytest.mark.parametrize(
    "store_factory", [connect, connect_async, ReplicatedValue, BlockingReplicatedValue]
)
def test_each_kind_of_store_has_atomic_functions(tmp_path: Path, store_factory: Any) -> None:
    config = Config(cluster="main", servers=loopback_servers("A"), settings=SINGLE_SERVER_SETTINGS)
    timeout_options: dict[str, Any] = {"timeout_seconds": WAIT_SECONDS_MAX}

    async def maybe_await(result: Any) -> Any:
        return await result if inspect.isawaitable(result) else result

    async def main(stack: AsyncExitStack) -> None:
        embedded = store_factory if store_factory is ReplicatedValue else BlockingReplicatedValue
        store = server = embedded("A", config, directory=tmp_path, master=True, **timeout_options)
        await maybe_await(server.start())
        stack.push_async_callback(lambda: maybe_await(server.stop()))
        await maybe_await(server.wait_until_ready())
        if store_factory is not embedded:
            store = await maybe_await(store_factory(config, database=3, **timeout_options))
            stack.push_async_callback(lambda: maybe_await(store.close()))
        logs, other = (ReplicatedDict(store, prefix, type=list[str]) for prefix in ("[a]/", "b/"))
        add = store.atomic(lambda key, text: logs.setdefault(key, []).append(text))
        texts = {"": "é" * 70_000, "\0\udcff": "\U0010fe80\0" * 300, "AT": "NOW"}

        for key, text in 2 * [*texts.items()]:
            await maybe_await(add(key, text))
        await maybe_await(store.call("RPUSH", "[a]/list", "x"))
        await maybe_await(store.set_rule("quota_mib", 1))  # A cluster-wide storage limit.

        for key, text, error_text in (("list", "", "WRONGTYPE"), ("big", "x" * 2**20, "quota")):
            with pytest.raises(CommandError, match=error_text):
                await maybe_await(add(key, text))
        stored = await maybe_await(store.atomic(lambda: logs.copy() | other.copy())())
        assert stored == {key: [text, text] for key, text in texts.items()}

    async def run_with_cleanup() -> None:
        async with AsyncExitStack() as stack:
            await main(stack)

    asyncio.run(run_with_cleanup())
