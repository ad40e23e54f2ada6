"""
Tests of example/store, a tutorial that builds a key-value store on a small multi-Paxos server.

tests/live runs the tutorial's shell sessions.
"""

import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Any

import pytest
from tests.example.loading import Edit, load_example

from composable_paxos import Promise, ProposalID
from multipaxos.instruments.example import example_folder
from multipaxos.instruments.example.cluster import ExampleCluster
from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    Operation,
    Status,
    check_linearizable,
)
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.dictionary import Dictionary

SEEDS = range(40)
VERBS = {"get": "GET", "set": "SET", "add": "INCRBY", "delete": "DEL"}


class StoreCluster(ExampleCluster):
    """Three simulated servers of step 3, optionally with an *edit* to their source."""

    def __init__(self, seed: int = 0, edit: Edit | None = None, *, master: bool = False) -> None:
        example = load_example(edit, with_store=True)
        server_class = example.MasterServer if master else example.Server
        bases = (example.Reads, server_class)  # Reads is the mixin of step 3.
        super().__init__(example, type("StoreServer", bases, {}), "ABC", seed, None)
        self.start()

    def send_command(self, uid: str, address: str, *arguments: str) -> None:
        """Deliver a command from *address* to the server *uid*, if it is running."""
        host = self.hosts[uid]
        if host.server:
            host.handle_event(host.server.receive, address, 0, self.example.Command(*arguments))

    def answers(self, uid: str, address: str) -> list[Any]:
        """Return what *uid* has answered to *address*."""
        return [
            sent.message for sent in self.sent_by_route_and_type[uid, address, self.example.Answer]
        ]

    def execute(self, *arguments: str) -> str:
        """Send A a command, and return its answer."""
        address = f"client at {self.now}"
        self.send_command("A", address, *arguments)
        self.run(0.1)
        (answer,) = self.answers("A", address)
        return f"{answer.status}: {answer.text}"


def client(
    store: StoreCluster, name: str, random: Random, history: list[Operation]
) -> Iterator[None]:
    """Send commands, each until it is answered, and late duplicates. Yield to let time pass."""
    sent = []
    for number in range(1, 1000):
        verb = random.choice([*VERBS, "get", "add", "add"])
        key = random.choice("xxxy")
        value = {"set": str(random.randrange(10**6)), "add": "1"}.get(verb, "")
        request_id = f"{name}/{number}"
        index = len(history)
        sent.append((verb, key, value, request_id if verb != "get" else ""))
        command = tuple(filter(None, (VERBS[verb], key, value)))
        call = Operation(name=request_id, command=command, called_at=store.now)
        history.append(replace(call, status=Status.UNKNOWN))
        replies: list[str] = []
        while not replies:
            uid = random.choice("ABC")
            store.send_command(uid, request_id, *sent[-1])
            for _ in range(random.randint(1, 10)):
                yield
            replies = [a.text for a in store.answers(uid, request_id) if a.status == "ok"]
        result: Any = UNTOLD
        if verb == "add":
            result = int(replies[0])
        elif verb == "get":
            result = replies[0] or None
        history[index] = replace(call, result=result, returned_at=store.now)
        if random.random() < 0.2:
            store.send_command(random.choice("ABC"), "a closed port", *random.choice(sent))
        yield


def history_under_faults(seed: int, edit: Edit | None = None) -> list[Operation]:
    """Return four clients' history under crashes, partitions and an unreliable network."""
    store = StoreCluster(seed, edit, master=seed % 4 == 3)
    random = Random(seed)
    isolated = ""
    store.should_drop = lambda sent: (
        random.random() < 0.05 or (sent.sender == isolated) != (sent.receiver == isolated)
    )
    store.delay = lambda _: random.random() * random.choice([0.01] * 9 + [0.5])
    history: list[Operation] = []
    clients = [client(store, name, random, history) for name in ("ann", "bob", "cat", "dan")]
    for _ in range(200):
        for client_steps in clients:
            next(client_steps)
        store.run(0.05)
        store.deliver(random.choice(store.sent[-50:]))
        match random.randrange(60):
            case 0:
                store.crash(random.choice("ABC"))
            case 1 | 2:
                isolated = random.choice(["", *"ABC"])
            case fault if fault < 10:
                store.start()
    return history


def test_the_last_step_is_linearizable_under_faults() -> None:
    histories = [history_under_faults(seed) for seed in SEEDS]

    for history in histories:
        check_linearizable(history, Dictionary())
    assert sum(call.status is Status.OK for history in histories for call in history) > 1000


@pytest.mark.parametrize(
    "edit",
    [
        Edit("step2_retries import Retries", "step1_commands import Commands as Retries"),
        Edit("class Reads(", "Reads = Retries\nclass Unused("),
    ],
    ids=["without step 2", "without step 3"],
)
def test_the_same_check_fails_without_a_step(edit: Edit) -> None:
    with pytest.raises(InvariantViolation, match="Linearizable"):  # noqa: PT012
        for seed in SEEDS:
            check_linearizable(history_under_faults(seed, edit), Dictionary())


def test_equal_commands_at_two_servers_are_both_applied() -> None:
    """The edit reduces the store to step 1, where commands have no ids."""
    store = StoreCluster(edit=Edit("class Reads(", "Reads = Retries.__base__\nclass Unused("))

    for uid in "AB":
        store.send_command(uid, "client", "add", "n", "1")
    store.run(5)

    assert {answer.text for uid in "AB" for answer in store.answers(uid, "client")} == {"1", "2"}


def test_a_write_with_a_wrong_id_changes_nothing() -> None:
    store = StoreCluster()
    store.execute("set", "k", "kept", "ann/2")

    assert "--id ann/1" in store.execute("set", "k", "x")
    assert "has gone on to number 2" in store.execute("set", "k", "x", "ann/1")
    assert "was another write" in store.execute("set", "k", "x", "ann/2")
    assert store.execute("get", "k") == "ok: kept"


def test_a_refused_write_stays_refused() -> None:
    """A late duplicate of the write could otherwise succeed."""
    store = StoreCluster()
    store.execute("set", "k", "text", "bob/1")
    refusal = store.execute("add", "k", "1", "ann/1")

    store.execute("delete", "k", "", "bob/2")

    assert refusal.startswith("refused: add needs integers")
    assert store.execute("add", "k", "1", "ann/1") == refusal


@pytest.mark.parametrize("letter", ["x", '"', "\x1b", "\N{GRINNING FACE}"])
def test_the_fullest_store_fits_a_datagram_and_can_be_emptied(letter: str) -> None:
    """The worst case has the most clients, each with the longest name, number and answer."""
    store = StoreCluster()
    names = [f"{number:016}" for number in range(store.example.CLIENTS_MAX)]
    for number, length in enumerate([250] * 16 + [20] * 13 + [1] * 20):
        store.execute("set", str(number), letter * length, f"{names[0]}/{number}")

    for name in names:
        assert "would not fit" in store.execute("set", "more", letter * 9, f"{name}/999999998")

    high = ProposalID(10**9, "A")
    link = store.hosts["A"].disk.last_link
    promise = Promise(acceptor="A", proposal_id=high, accepted_id=high, accepted_value=link)
    assert len(store.example.encode(10**9, promise)) <= 8192
    assert "room for no clients but" in store.execute("delete", "0", "", "new/1")
    assert store.execute("get", "0") == f"ok: {letter * 250}"
    assert store.execute("delete", "0", "", f"{names[1]}/999999999") == "ok: OK"


def test_a_follower_names_the_master_in_its_refusal() -> None:
    store = StoreCluster(master=True)
    assert "holds no lease" in store.execute("set", "k", "x", "ann/1")
    store.run(2)
    master = store.hosts["A"].disk.last_link.master

    for uid in sorted({*"ABC"} - {master}):
        store.send_command(uid, "client", "set", "k", "x", "ann/1")

        (answer,) = store.answers(uid, "client")
        assert (answer.status, answer.text) == (
            "refused",
            f"the newest link names {master} as master",
        )


@pytest.mark.parametrize("name", ["client", "step1_commands", "step2_retries", "step3_reads"])
def test_a_file_that_is_run_by_its_path_says_how_to_run_it(name: str) -> None:
    """Run that way, the file cannot import the example's modules."""
    command = [sys.executable, str(example_folder() / "store" / f"{name}.py"), "A"]

    process = subprocess.run(command, capture_output=True, text=True, check=False)

    assert process.returncode == 1
    assert process.stderr.startswith(f"Run this in the example's folder: python -m store.{name} A")
