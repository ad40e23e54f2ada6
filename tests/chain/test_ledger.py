"""Tests ``apply_link``, which applies a decided link to the state, each request at most once."""

from dataclasses import replace
from typing import ClassVar

import pytest
from tests.chain.support import (
    CLUSTER_CONFIG,
    LINK_0_WITHOUT_SETTINGS,
    LINK_ELECTING_B,
    applied_commands,
    link_with_updates,
    make_request_id,
    read_update,
    write_update,
)
from typing_extensions import override

from multipaxos.chain.ledger import apply_link, outcome_so_far
from multipaxos.chain.links import (
    FORGOTTEN,
    Chosen,
    DecidedLink,
    Link,
    NewMaster,
    Nothing,
    Outcome,
    RequestID,
    Session,
    Snapshot,
    Unknown,
    Update,
    Updates,
)
from multipaxos.machines import find_machine
from multipaxos.machines.charter import Charter, Rules
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyspace.databases import FlushChanges
from multipaxos.machines.keyspace.quota import SHORT_VALUE_CHARACTERS_MAX
from multipaxos.machines.maps import Map
from multipaxos.machines.pipelines import pack_pipeline
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, CommandForm, Failure, Result, changes_of
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE
from multipaxos.runtime.storage.history import replay

Outcomes = tuple[tuple[RequestID, Outcome], ...]


def apply_to_register(
    snapshot: Snapshot, number: int, link: Link, *, sessions_max: int = 256
) -> tuple[Snapshot, Outcomes]:
    """Apply *link* to a single-value state machine; return its state and the requests' outcomes."""
    effect = apply_link(snapshot, number, link, machine=Register(), sessions_max=sessions_max)
    return effect.snapshot, effect.outcomes


def snapshot_after(*links: Link, sessions_max: int = 256) -> Snapshot:
    """Return the state after *links*, which are numbered from 1."""
    snapshot = Snapshot()
    for number, link in enumerate(links, start=1):
        snapshot, _ = apply_to_register(snapshot, number, link, sessions_max=sessions_max)
    return snapshot


# ----------------------------------------------------------------------------------- kinds of links


def test_updates_of_a_link_are_applied_in_their_order() -> None:
    snapshot, outcomes = apply_to_register(
        Snapshot(),
        4,
        link_with_updates(write_update("x", client="one"), write_update("y", client="two")),
    )

    assert snapshot.value == "y"
    assert outcomes == (
        (make_request_id(client="one"), Chosen(link=4, result=True)),
        (make_request_id(client="two"), Chosen(link=4, result=True)),
    )


def test_a_new_master_is_recorded_and_the_value_stays() -> None:
    before = snapshot_after(link_with_updates(write_update("x")))

    snapshot, outcomes = apply_to_register(before, 2, LINK_ELECTING_B)

    assert snapshot.master == LINK_ELECTING_B
    assert (snapshot.value, snapshot.sessions) == (before.value, before.sessions)
    assert outcomes == ()


def test_the_latest_master_link_wins() -> None:
    election_id = "b"
    newer = NewMaster(uid="C", lease_seconds=3.0, bid=election_id)

    assert (
        snapshot_after(LINK_ELECTING_B, newer, link_with_updates(write_update("x"))).master == newer
    )


@pytest.mark.parametrize("link", [Nothing(), LINK_0_WITHOUT_SETTINGS])
def test_other_links_change_nothing(link: Link) -> None:
    """These are a no-op, and the link that bootstrapped a chain in an older release."""
    before = snapshot_after(LINK_ELECTING_B, link_with_updates(write_update("x")))

    assert apply_to_register(before, 3, link) == (before, ())


def test_replaying_links_gives_the_same_state() -> None:
    links: tuple[Link, ...] = (
        link_with_updates(write_update("x")),
        LINK_ELECTING_B,
        link_with_updates(read_update(), write_update("y", 2)),
    )

    replayed = replay(
        Snapshot(),
        [DecidedLink(number=number, link=link) for number, link in enumerate(links, start=1)],
        machine=Register(),
        sessions_max=256,
    )

    assert replayed == snapshot_after(*links[:2], link_with_updates(write_update("y", 2)))


# ------------------------------------------------------------------------------------- applied once


def test_a_request_that_two_links_hold_is_applied_once() -> None:
    before = snapshot_after(
        link_with_updates(write_update("x", client="one")),
        link_with_updates(write_update("y", client="two")),
    )

    snapshot, outcomes = apply_to_register(
        before, 3, link_with_updates(write_update("x", client="one"))
    )

    assert snapshot == before
    assert outcomes == ((make_request_id(client="one"), Chosen(link=1, result=True)),)


def test_a_request_that_appears_twice_in_a_link_is_applied_once() -> None:
    snapshot, outcomes = apply_to_register(
        Snapshot(),
        1,
        link_with_updates(
            write_update("x", 1, "one"), write_update("y", 1, "two"), write_update("x", 1, "one")
        ),
    )

    assert snapshot.value == "y"
    assert outcomes[0] == outcomes[2]


def test_a_later_request_of_the_same_client_is_applied() -> None:
    snapshot = snapshot_after(
        link_with_updates(write_update("x", 1)), link_with_updates(write_update("y", 2))
    )

    assert snapshot.value == "y"
    assert snapshot.sessions == {"client": Session(sequence=2, link=2, result=True)}


def test_an_earlier_request_of_the_same_client_is_skipped() -> None:
    """The session no longer shows whether the earlier request was applied."""
    before = snapshot_after(link_with_updates(write_update("y", 2)))

    snapshot, outcomes = apply_to_register(before, 2, link_with_updates(write_update("x", 1)))

    assert snapshot == before
    assert outcomes == (
        (make_request_id(1), Unknown(reason="a later request of this client, 2, was applied")),
    )


def test_a_read_in_the_chain_sees_the_links_before_it() -> None:
    before = snapshot_after(link_with_updates(write_update("x", client="one")))

    snapshot, outcomes = apply_to_register(
        before, 2, link_with_updates(read_update(), write_update("y", client="two"), read_update(2))
    )

    assert outcomes[0] == (read_update().request_id, Chosen(link=2, result="x"))
    assert outcomes[2] == (read_update(2).request_id, Chosen(link=2, result="y"))
    assert "reader" not in snapshot.sessions


def test_a_read_that_two_links_hold_is_read_again() -> None:
    before = snapshot_after(link_with_updates(read_update()), link_with_updates(write_update("x")))

    _, outcomes = apply_to_register(before, 3, link_with_updates(read_update()))

    assert outcomes == ((read_update().request_id, Chosen(link=3, result="x")),)


def test_snapshots_are_never_changed_in_place() -> None:
    before = snapshot_after(link_with_updates(write_update("x", client="one")))

    apply_to_register(before, 2, link_with_updates(write_update("y", client="two")))

    assert before == snapshot_after(link_with_updates(write_update("x", client="one")))


# --------------------------------------------------------------------------------------- forgetting


def test_the_least_recently_used_session_is_evicted() -> None:
    snapshot = snapshot_after(
        link_with_updates(write_update("1", 1, "one")),
        link_with_updates(write_update("2", 1, "two")),
        link_with_updates(write_update("3", 2, "one")),
        link_with_updates(write_update("4", 1, "three")),
        sessions_max=2,
    )

    assert list(snapshot.sessions) == ["one", "three"]
    assert snapshot.forgotten_before == 3


def test_no_session_is_evicted_below_the_limit() -> None:
    snapshot = snapshot_after(
        link_with_updates(write_update("1", 1, "one")),
        link_with_updates(write_update("2", 1, "two")),
        sessions_max=2,
    )

    assert list(snapshot.sessions) == ["one", "two"]
    assert snapshot.forgotten_before == 0


def test_a_retry_whose_session_may_have_been_evicted_is_skipped() -> None:
    """The request may have been applied already."""
    before = snapshot_after(
        link_with_updates(write_update("1", client="one")),
        link_with_updates(write_update("2", client="two")),
        sessions_max=1,
    )

    snapshot, outcomes = apply_to_register(
        before, 3, link_with_updates(write_update("1", client="one", since=1)), sessions_max=1
    )

    assert snapshot == before
    assert outcomes == (
        (
            make_request_id(client="one"),
            FORGOTTEN,
        ),
    )


def test_a_request_that_is_newer_than_all_evicted_sessions_is_applied() -> None:
    before = snapshot_after(
        link_with_updates(write_update("1", client="one")),
        link_with_updates(write_update("2", client="two")),
        sessions_max=1,
    )
    assert before.forgotten_before == 2

    snapshot, _ = apply_to_register(
        before, 3, link_with_updates(write_update("3", client="one", since=2)), sessions_max=1
    )

    assert snapshot.value == "3"


def test_the_eviction_watermark_never_decreases() -> None:
    before = Snapshot(
        sessions={"old": Session(sequence=1, link=2, result=True)}, forgotten_before=9
    )

    snapshot, _ = apply_to_register(
        before, 12, link_with_updates(write_update("x", since=12)), sessions_max=1
    )

    assert snapshot.forgotten_before == 9


# -------------------------------------------------------------------------------- recorded outcomes


def outcome_in(snapshot: Snapshot, update: Update) -> Outcome | None:
    return outcome_so_far(update, snapshot.sessions, snapshot.forgotten_before)


def test_a_request_that_is_not_in_the_chain_has_no_outcome() -> None:
    snapshot = snapshot_after(link_with_updates(write_update("x", 1)))

    assert outcome_in(snapshot, write_update("y", 1, "another")) is None
    assert outcome_in(snapshot, write_update("y", 2)) is None


def test_a_request_in_the_chain_keeps_its_first_outcome() -> None:
    snapshot = snapshot_after(link_with_updates(write_update("x", 1)), Nothing())

    assert outcome_in(snapshot, write_update("x", 1)) == Chosen(link=1, result=True)


# ------------------------------------------------------------------------------------------ changes


def test_a_link_reports_each_of_its_changes() -> None:
    link = link_with_updates(
        write_update("x", client="one"),
        read_update(client="two"),
        write_update("x", client="three"),
        write_update("y", client="four"),
    )

    effect = apply_link(Snapshot(), 1, link, machine=Register(), sessions_max=9)

    assert applied_commands(effect) == (("SET", "x"), ("SET", "y"))
    assert changes_of(applied_commands(effect), None, Register()) == ((None, "x"), (None, "y"))


def test_a_request_that_is_in_the_chain_already_changes_nothing() -> None:
    before = snapshot_after(link_with_updates(write_update("x")))

    effect = apply_link(
        before, 2, link_with_updates(write_update("x")), machine=Register(), sessions_max=9
    )

    assert applied_commands(effect) == ()


def test_a_large_result_is_not_remembered() -> None:
    machine = Dictionary()  # The key-value state machine.
    state = machine.initial().set("k", "x" * 2000)
    update = Update(request_id=make_request_id(), command=("SET", "k", "new", "GET"), since=0)

    effect = apply_link(
        Snapshot(value=state), 1, link_with_updates(update), machine=machine, sessions_max=9
    )
    retried = apply_link(
        effect.snapshot, 2, link_with_updates(update), machine=machine, sessions_max=9
    )

    assert effect.outcomes == ((make_request_id(), Chosen(link=1, result="x" * 2000)),)
    assert retried.outcomes == ((make_request_id(), Chosen(link=1, result=RESULT_TOO_LARGE)),)


def test_an_unknown_command_is_answered_and_changes_nothing() -> None:
    """A chosen link cannot be taken back, so it must not stop the servers."""
    invalid_commands = (("SING", "la"), ("SET",), ("CAS", "a", "b", "c"))
    link = link_with_updates(
        *(
            Update(request_id=make_request_id(client=f"c{number}"), command=command, since=0)
            for number, command in enumerate(invalid_commands)
        )
    )

    effect = apply_link(Snapshot(value="x"), 1, link, machine=Register(), sessions_max=9)

    assert effect.snapshot.value == "x"
    assert len(effect.outcomes) == len(invalid_commands)
    assert all(
        isinstance(outcome, Chosen) and isinstance(outcome.result, Failure)
        for _, outcome in effect.outcomes
    )


class ListResultMachine(Register):
    """A machine whose writes return lists."""

    # The syntax of each command.
    forms: ClassVar = {"LIST": CommandForm(usage="LIST length", arguments_min=1, arguments_max=1)}

    @override
    def apply(self, state: str | None, command: Command) -> tuple[str | None, Result]:
        return "listed", ("x",) * int(command[1])


@pytest.mark.parametrize("length, remembered", [(500, ("x",) * 500), (600, RESULT_TOO_LARGE)])
def test_the_size_of_a_list_result_is_that_of_its_items(length: int, remembered: Result) -> None:
    update = Update(request_id=make_request_id(), command=("LIST", str(length)), since=0)

    effect = apply_link(
        Snapshot(), 1, link_with_updates(update), machine=ListResultMachine(), sessions_max=9
    )

    assert effect.snapshot.sessions[make_request_id().client].result == remembered


def test_the_results_of_a_pipeline_are_remembered_together() -> None:
    machine = PipelinedMachine(Dictionary())
    pipeline = pack_pipeline([("SET", "a", "1"), ("SET", "b", "2")], reads=False)
    link = link_with_updates(Update(request_id=RequestID("c", 1), command=pipeline, since=1))

    effect = apply_link(Snapshot(value=machine.initial()), 1, link, machine=machine, sessions_max=9)
    retried = apply_link(effect.snapshot, 2, link, machine=machine, sessions_max=9)

    assert (
        effect.outcomes
        == retried.outcomes
        == ((RequestID("c", 1), Chosen(link=1, result=(True, True))),)
    )


@pytest.mark.parametrize(
    "config, short_reads, remembered",
    [
        (CLUSTER_CONFIG, 100, (*["x" * 64] * 100, RESULT_TOO_LARGE, True)),
        (CLUSTER_CONFIG, 127, RESULT_TOO_LARGE),
        (None, 100, RESULT_TOO_LARGE),
    ],
)
def test_a_long_result_in_a_pipeline_does_not_displace_the_others(
    config: Charter | None, short_reads: int, remembered: Result
) -> None:
    """A chain of the first release, which has no charter, drops all of the results."""
    machine = PipelinedMachine(Dictionary())
    value = machine.initial().set("short", "x" * 64).set("long", "x" * 65)
    commands = [*[("GET", "short")] * short_reads, ("GET", "long"), ("SET", "a", "1")]
    command = pack_pipeline(commands, reads=False)
    link = link_with_updates(Update(request_id=RequestID("c", 1), command=command, since=1))

    snapshot = Snapshot(value=value, charter=config)
    effect = apply_link(snapshot, 1, link, machine=machine, sessions_max=9)

    assert effect.snapshot.sessions["c"].result == remembered


def test_a_session_keeps_the_long_element_of_a_pop() -> None:
    """The element cannot be read again, so a retry must return it."""
    machine = find_machine("dictionary")
    element = "x" * 2000
    rules = Rules(sessions_max=9, machine_version=machine.version)
    before = Snapshot(value=machine.initial(), charter=replace(CLUSTER_CONFIG, rules=rules))
    push = Update(request_id=make_request_id(1), command=("RPUSH", "list", element), since=1)
    pop = Update(request_id=make_request_id(2), command=("LPOP", "list"), since=1)

    effect = apply_link(
        before, 1, link_with_updates(push, pop, pop), machine=machine, sessions_max=9
    )

    assert effect.outcomes[1:] == ((make_request_id(2), Chosen(link=1, result=element)),) * 2


@pytest.mark.parametrize(
    "lines, only_small_overwrites",
    [
        (["SET short y"], True),
        (["INCR short", "SET longest y"], True),
        (["SET long y"], False),
        (["SET new y"], True),
        (["SET new y EX 9"], False),
        (["SET short y EX 9"], False),
        (["SET expiring y"], False),
        (["DEL short"], False),
        (["FLUSHDB"], False),
        (["EXPIRE short 9", "SET longest y"], False),
    ],
)
def test_a_link_has_only_small_overwrites_unless_it_replaces_a_long_value_or_a_ttl(
    lines: list[str], only_small_overwrites: bool
) -> None:
    """After any other link, servers check the keys in ``retimed`` for new expiry times."""
    longest = "x" * SHORT_VALUE_CHARACTERS_MAX
    state = Map({"short": "1", "longest": longest, "long": f"{longest}x", "expiring": ("1", 9)})
    updates = tuple(
        Update(request_id=make_request_id(number), command=tuple(line.split()), since=1)
        for number, line in enumerate(lines)
    )
    machine = find_machine("dictionary")
    rules = Rules(sessions_max=9, machine_version=machine.version)
    before = Snapshot(value=state, charter=replace(CLUSTER_CONFIG, rules=rules))

    effect = apply_link(before, 1, Updates(updates=updates), machine=machine, sessions_max=9)

    assert effect.changes[0].has_only_small_overwrites is only_small_overwrites
    changed_keys = effect.changes[0].keys or FlushChanges(frozenset({0}), ())
    assert effect.snapshot.retimed == (() if only_small_overwrites else changed_keys)
