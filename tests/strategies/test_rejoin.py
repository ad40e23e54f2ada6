"""
Tests of the strategy with which a server bootstraps a cluster or joins one.

A legacy chain comes from a release that did not store its members.
"""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHAIN_ID,
    CLUSTER_CONFIG,
    INITIAL_MEMBERS,
    LINK_0_WITHOUT_SETTINGS,
    REPLICATED_SETTINGS,
    ManualReplica,
    events,
    link_with_updates,
    refusals,
    sent_messages,
    stored_state,
    timer_changes,
    write_update,
)
from tests.strategies.support import (
    STRATEGIES_WITH_MASTER,
    STRATEGIES_WITHOUT_MASTER,
    chosen_link_number,
    current_link_numbers,
    result_of,
    trace_events,
)

from composable_paxos import Accept, Accepted, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import (
    Founding,
    NewMaster,
    Nothing,
    Refused,
    RequestID,
    Snapshot,
    Unknown,
    Update,
)
from multipaxos.chain.messages import (
    CURRENT_RELEASE,
    CatchUp,
    Forward,
    IAmAt,
    OtherChain,
    Sync,
    WhereAreYou,
)
from multipaxos.chain.successor_chains import LINKS_SKIPPED
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.machines.charter import Charter, Member, Rules, admit_command, first_charter_command
from multipaxos.machines.dictionary import Dictionary
from multipaxos.runtime.node.health.quorum_loss import member_link_number
from multipaxos.strategies.rejoin import JOIN_LAG_LINKS_MAX, SKIPPED_NUMBERS_MAX, Rejoining

A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
# The mixins for forced recovery after quorum loss, version upgrades, joining, and catching up.
REPLICA_CLASS = compose(("recovery", "upgrade", "rejoin", "sync"))
SNAPSHOT_WITH_MEMBERS = Snapshot(charter=CLUSTER_CONFIG)
LINK_0 = Founding(
    chain_id=CHAIN_ID, machine_kind="register", founders=INITIAL_MEMBERS, rules=REPLICATED_SETTINGS
)


def empty_server(servers: str = "ABC", uid: str = "A") -> ManualReplica:
    """Return a server that has just started with an empty disk."""
    server = ManualReplica(REPLICA_CLASS, uid=uid, servers=servers, empty_disk=True)
    server.start()
    return server


def member(
    snapshot: Snapshot = SNAPSHOT_WITH_MEMBERS, *, uid: str = "A", birth: str | None = None
) -> ManualReplica:
    """Return a started server at link 5 of a chain that stores its membership."""
    state = stored_state(uid, birth=birth, instance=5, snapshot=snapshot, founding=LINK_0)
    server = ManualReplica(REPLICA_CLASS, uid=uid, state=state)
    server.start()
    return server


def receive_position(
    server: ManualReplica,
    sender: str,
    *,
    at: int = 0,
    founding: Founding | None = None,
    asked_in: str | None = None,
    release: int = CURRENT_RELEASE,
) -> Outbox:
    """Deliver *sender*'s position, by default as a reply to the server's current incarnation."""
    message = IAmAt(
        asked_in=server.replica.birth if asked_in is None else asked_in,
        birth=f"birth-of-{sender}",
        newborn=founding is None,
        may_have_voted_on=at,
        founders=(),
        founding=founding,
        release=release,
    )
    return server.receive(message, sender=sender, chain_id="")


def wait_reasons(outbox: Outbox) -> list[str]:
    """Return the reasons that the server logged for waiting."""
    return [event.text for event in events(outbox, EventKind.WAITING)]


# -------------------------------------------------------------------------------- position requests


def test_a_server_without_state_asks_all_others_and_asks_again() -> None:
    server = ManualReplica(Rejoining, empty_disk=True)
    position_request = WhereAreYou(birth=server.replica.birth, release=CURRENT_RELEASE)

    for outbox in (server.start(), server.timeout(Timer.REJOIN)):
        assert sent_messages(outbox) == [("B", position_request), ("C", position_request)]
        assert timer_changes(outbox) == {Timer.REJOIN: 0.5}


def test_a_member_sends_no_position_requests() -> None:
    server = ManualReplica(Rejoining, state=stored_state(snapshot=SNAPSHOT_WITH_MEMBERS))

    assert sent_messages(server.start()) == []
    assert server.timeout(Timer.REJOIN) == Outbox()


def test_i_am_at_reports_the_whole_position() -> None:
    server = ManualReplica(Rejoining, state=stored_state(instance=7))

    outbox = server.receive(WhereAreYou(birth="life-of-B", release=CURRENT_RELEASE))

    answer = IAmAt(
        asked_in="life-of-B",
        birth="birth-of-A",
        newborn=False,
        may_have_voted_on=7,
        founders=(),
        founding=LINK_0_WITHOUT_SETTINGS,
        release=CURRENT_RELEASE,
        clock=0.0,
    )
    assert sent_messages(outbox) == [("B", answer)]


def test_forgotten_votes_are_reported_as_cast() -> None:
    """Older servers use this report to abstain from links on which they may have voted."""
    server = ManualReplica(Rejoining, state=stored_state(instance=7, votes_from=9))

    ((_, answer),) = sent_messages(server.receive(WhereAreYou(birth="b")))

    assert isinstance(answer, IAmAt)
    assert answer.may_have_voted_on == 8


def test_answers_to_an_earlier_incarnation_do_not_count() -> None:
    """Such replies may predate votes that this server has since cast and forgotten."""
    server = empty_server()

    receive_position(server, "B", asked_in="an earlier life")
    receive_position(server, "C")

    assert server.replica.waits_for() == ("B",)
    assert server.replica.memoryless


# ---------------------------------------------------------------------------------------- bootstrap


def test_all_servers_bootstrap_a_chain() -> None:
    server = empty_server()
    receive_position(server, "B")

    outbox = receive_position(server, "C")

    (event,) = events(outbox, EventKind.FOUNDED)
    assert event.text == "founds a chain with A, B, C"
    founding = server.replica.paxos.wish
    assert isinstance(founding, Founding)
    assert dict(founding.founders) == {
        "A": server.replica.birth,
        "B": "birth-of-B",
        "C": "birth-of-C",
    }
    assert founding.rules == Rules(
        sessions_max=server.settings.sessions_max, machine_version=CURRENT_RELEASE, quota_mib=2048
    )
    assert founding.machine_kind == "register"
    assert len(founding.chain_id) == 16


def test_the_waiting_event_names_the_missing_servers() -> None:
    """A majority is not enough, because it could lose its disks and bootstrap a second chain."""
    server = empty_server()

    outbox = receive_position(server, "B")

    assert wait_reasons(outbox) == ["has no chain yet: waits to hear from C"]
    assert server.replica.waits_for() == ("C",)
    assert not server.replica.may_propose()


def test_the_same_wait_is_reported_once() -> None:
    server = empty_server()
    receive_position(server, "B")

    assert wait_reasons(receive_position(server, "B")) == []


def test_other_servers_propose_link_0_when_the_first_is_slow() -> None:
    """The servers propose in a fixed order, because they would duel otherwise."""
    server = empty_server(uid="B")
    for uid in "AC":
        receive_position(server, uid)
    assert not server.replica.may_propose()

    server.timeout(Timer.REJOIN)

    assert server.replica.may_propose()
    assert isinstance(server.replica.paxos.wish, Founding)


def test_bootstrap_waits_for_servers_of_an_older_version() -> None:
    server = empty_server()
    receive_position(server, "B", release=0)

    assert wait_reasons(receive_position(server, "C")) == [
        "cannot start a chain with servers of an older version: upgrade B"
    ]
    assert server.replica.memoryless


def test_link_0_needs_all_votes() -> None:
    server = ManualReplica(Rejoining, state=stored_state(founding=None, instance=0))
    server.start()

    assert not server.replica.quorums.have_promised("AB")
    assert not server.replica.quorums.have_accepted("AB")
    assert server.replica.quorums.can_decide("ABC")


def test_two_incarnations_do_not_use_the_same_number_for_link_0() -> None:
    """The first incarnation may have requested votes before it lost its disk."""
    numbers = set()
    for seed in range(3):
        server = ManualReplica(REPLICA_CLASS, empty_disk=True, seed=seed)
        server.start()
        for uid in "BC":
            receive_position(server, uid)
        server.replica.start_round()
        numbers.add(server.replica.paxos.proposal_id.number)

    assert len(numbers) == 3
    # Each round for link 0 skips a random count of proposal numbers.
    assert max(numbers) <= SKIPPED_NUMBERS_MAX + 2


def test_link_0_is_proposed_above_a_vote_of_an_earlier_incarnation() -> None:
    """The proposer would ignore B's vote under a lower number, and so wait forever."""
    server = empty_server()
    for uid in "BC":
        receive_position(server, uid)
    server.replica.start_round()
    stale = ProposalID(server.replica.paxos.proposal_id.number + 7, "C")

    vote = Accepted(acceptor="B", proposal_id=stale, value=LINK_0)
    outbox = server.receive(vote, sender="B", chain_id="")

    assert events(outbox, EventKind.ROUND_LOST)
    assert server.replica.paxos.proposal_id > stale


def test_a_single_server_bootstraps_alone() -> None:
    """The server first waits for a grace period, in case an existing cluster contacts it."""
    server = ManualReplica(compose(STRATEGIES_WITHOUT_MASTER), servers="A", empty_disk=True)
    server.start()

    server.timeout(Timer.GRACE)
    outbox = server.timeout(Timer.REJOIN)

    assert outbox.save is not None
    assert server.state.founding is not None
    assert server.state.snapshot.charter is not None
    assert server.state.snapshot.charter.members == (Member(uid="A", birth=server.replica.birth),)
    assert server.state.instance == 1


def test_link_0_comes_before_all_updates() -> None:
    server = empty_server()
    server.write("x")
    for uid in "BC":
        receive_position(server, uid)
    first_proposal = server.replica.paxos.wish

    server.decide(
        replace(LINK_0, founders=(("A", server.replica.birth), *INITIAL_MEMBERS[1:])),
        acceptors="ABC",
    )

    assert isinstance(first_proposal, Founding)
    assert server.replica.paxos.wish == link_with_updates(write_update("x", since=0))


def test_a_proposer_does_not_finish_a_bootstrap_of_other_servers() -> None:
    """With the votes of A and B alone, it would decide a link 0 that C has never accepted."""
    server = empty_server(servers="AB")
    receive_position(server, "B")
    server.replica.start_round()
    number = server.replica.paxos.proposal_id
    promise = Promise(acceptor="B", proposal_id=number, accepted_id=B2, accepted_value=LINK_0)

    outbox = server.receive(promise, sender="B", chain_id="")

    assert sent_messages(outbox, Accept) == []
    assert wait_reasons(outbox) == [
        "cannot start a chain, because B has voted for one with A, B, C"
    ]


def test_nobody_votes_for_a_chain_that_an_older_version_bootstraps() -> None:
    """Older versions bootstrap with only a majority."""
    server = empty_server()

    outbox = server.receive(Accept(proposal_id=B2, value=LINK_0_WITHOUT_SETTINGS), chain_id="")

    assert sent_messages(outbox, Accepted) == []
    assert refusals(outbox) == ["B founds a chain as older versions do"]


def test_a_server_that_may_not_found_a_chain_casts_no_vote_and_then_halts() -> None:
    server = empty_server()
    server.replica.founding_veto = "It was renamed"

    assert receive_position(server, "B").halt is None
    assert refusals(server.receive(Prepare(proposal_id=B2), chain_id="")) == [
        "this server may not found an empty chain"
    ]
    outbox = receive_position(server, "C")

    assert (outbox.halt, sent_messages(outbox, Prepare)) == ("It was renamed", [])


def test_a_server_that_may_not_found_a_chain_votes_for_a_peers_backup() -> None:
    server = empty_server()
    server.replica.founding_veto = "It was renamed"
    receive_position(server, "B")
    server.replica.whereabouts["B"] = replace(server.replica.whereabouts["B"], has_backup=True)

    assert receive_position(server, "C").halt is None
    assert sent_messages(server.receive(Prepare(proposal_id=B2), chain_id=""), Promise) != []


# ---------------------------------------------------------------------------------- joining a chain


def test_an_existing_chain_is_joined() -> None:
    server = empty_server()
    receive_position(server, "B")

    outbox = receive_position(server, "C", at=7, founding=LINK_0)

    # A Sync reports the sender's position, so that a peer that is ahead sends what is missing.
    assert sent_messages(outbox, Sync) == [("C", Sync(votes_from=0))]
    assert events(outbox, EventKind.FOUNDED) == []


def test_a_server_that_lost_its_state_catches_up_and_asks_to_be_admitted() -> None:
    server = empty_server()
    receive_position(server, "C", at=7, founding=LINK_0)

    outbox = server.catch_up(7, SNAPSHOT_WITH_MEMBERS, founding=LINK_0)

    admission = Update(
        request_id=RequestID(server.replica.birth, 1),
        command=admit_command("A", server.replica.birth, "birth-of-A"),
        since=7,
    )
    assert sent_messages(outbox, Forward) == [
        ("B", Forward(updates=(admission,))),
        ("C", Forward(updates=(admission,))),
    ]
    assert timer_changes(outbox)[Timer.REJOIN] == 0.5
    assert not server.replica.may_propose()
    assert refusals(server.receive(Prepare(proposal_id=B2))) == [
        "this incarnation of the server is not a member"
    ]
    assert sent_messages(server.timeout(Timer.REJOIN), Forward) == sent_messages(outbox, Forward)


def test_an_admitted_server_votes_from_the_next_link_on() -> None:
    """An earlier incarnation cannot have voted there: it would have learned of its replacement."""
    server = member(birth="second")
    admission = replace(write_update("x"), command=admit_command("A", "second", "birth-of-A"))

    outbox = server.decide(link_with_updates(admission))

    (event,) = events(outbox, EventKind.REJOINED)
    assert event.text == "is a member, and votes from link 6 on"
    assert server.state.votes_from == 6
    assert sent_messages(server.receive(Prepare(proposal_id=B2)), Promise) != []


def test_a_new_server_does_not_choose_between_different_chains() -> None:
    server = empty_server()
    receive_position(server, "B", at=4, founding=LINK_0)

    outbox = receive_position(server, "C", at=4, founding=replace(LINK_0, chain_id="chain-2"))

    assert wait_reasons(outbox) == ["sees peers on different chains: stop the wrong servers"]


@pytest.mark.parametrize("catches_up", [False, True])
def test_a_server_with_another_state_machine_halts(catches_up: bool) -> None:
    server = ManualReplica(REPLICA_CLASS, empty_disk=True, machine=Dictionary())
    server.start()

    if catches_up:
        outbox = server.catch_up(7, SNAPSHOT_WITH_MEMBERS, founding=LINK_0)
    else:
        outbox = receive_position(server, "B", at=7, founding=LINK_0)

    assert outbox.halt == (
        "This chain has the state machine register, but this server was started with dictionary: "
        "start it with the "
        "chain's kind, --state-machine register."
    )
    assert server.replica.memoryless


# -------------------------------------------------------------------------------------- the members


def test_a_server_that_nobody_added_waits_and_follows() -> None:
    server = ManualReplica(REPLICA_CLASS, uid="D", servers="ABCD", empty_disk=True)
    server.start()
    receive_position(server, "B", at=7, founding=LINK_0)

    outbox = server.catch_up(7, SNAPSHOT_WITH_MEMBERS, founding=LINK_0)
    (answer,) = server.write("x").answers

    assert wait_reasons(outbox) == ["is not a member of the cluster yet: it waits to be added"]
    assert ("A", Sync(votes_from=0)) in sent_messages(outbox, Sync)
    assert answer.outcome == Refused(reason="D is not a member of the cluster: ask A or B or C")


def test_a_non_member_does_not_refuse_an_update_that_it_took_earlier() -> None:
    """The server may have forwarded the update, so the outcome is unknown."""
    server = ManualReplica(REPLICA_CLASS, uid="D", servers="ABCD", empty_disk=True)
    server.start()
    server.write("x")
    (update,) = server.replica.queue.values()
    receive_position(server, "B", at=7, founding=LINK_0)

    (answer,) = server.catch_up(7, SNAPSHOT_WITH_MEMBERS, founding=LINK_0).answers

    assert isinstance(answer.outcome, Unknown)
    assert not server.receive(Forward(updates=(update,))).answers


def test_a_server_without_state_joins_no_chain_that_nobody_has_told_it_of() -> None:
    """A snapshot that was in flight during a restore would bring the old chain back."""
    server = empty_server()

    outbox = server.catch_up(7, SNAPSHOT_WITH_MEMBERS, founding=LINK_0)

    assert server.replica.founding is None
    assert sent_messages(outbox) == [
        ("B", WhereAreYou(birth=server.replica.birth, release=CURRENT_RELEASE))
    ]


def test_a_new_server_catches_up_before_it_is_admitted() -> None:
    """A member that is far behind could not take part in votes."""
    server = member()
    admission = replace(write_update("x"), command=admit_command("B", "second", "birth-of-B"))
    server.catch_up(JOIN_LAG_LINKS_MAX + 6, SNAPSHOT_WITH_MEMBERS, founding=LINK_0)

    far = server.receive(Forward(updates=(admission,)), instance=5)
    near = server.receive(Forward(updates=(admission,)), instance=6)

    assert [receiver for receiver, _ in sent_messages(far, CatchUp)] == ["B"]
    assert far.save is near.save is None
    assert server.replica.paxos.wish == link_with_updates(admission)


def test_peer_positions_come_from_their_replies() -> None:
    server = member()
    unknown = member_link_number(server.replica, "B")
    receive_position(server, "B", at=7, founding=LINK_0)

    assert unknown is member_link_number(server.replica, "C") is None
    assert member_link_number(server.replica, "A") == 5
    assert member_link_number(server.replica, "B") == 7
    assert member_link_number(member(birth="second").replica, "A") is None


def test_a_member_that_is_removed_votes_no_longer() -> None:
    position_request = WhereAreYou(birth="d")
    server = member()
    # The "0" is the version of the membership that this change expects.
    removal = replace(write_update("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "A"))

    outbox = server.decide(link_with_updates(removal))
    assert sent_messages(server.receive(position_request, sender="D", chain_id="")) == []

    assert wait_reasons(outbox) == ["is no longer a member of the cluster, and stops voting"]
    # It may be added again, and can be sure to learn that only by asking.
    assert [to for to, _ in sent_messages(server.timeout(Timer.REJOIN), Sync)] == ["B", "C"]
    assert sent_messages(server.receive(Prepare(proposal_id=B2)), Promise) == []


def test_two_servers_with_one_uid_do_not_keep_replacing_each_other() -> None:
    server = member()
    other = replace(write_update("x"), command=admit_command("A", "another machine", "birth-of-A"))
    other = replace(other, command=admit_command("A", "another", "birth-of-A"))

    outbox = server.decide(link_with_updates(other))

    assert outbox.halt is not None
    assert outbox.halt.startswith("Another server was started as A, without the state of this one")


def test_a_link_follows_a_change_of_members_at_once() -> None:
    """The removed server is needed until that link, as others may not know of the change yet."""
    server = member()
    removal = replace(write_update("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"))

    server.decide(link_with_updates(removal))

    assert server.replica.paxos.wish == Nothing()  # A no-op link.


def test_only_one_server_proposes_the_link_after_a_change() -> None:
    """Simultaneous proposers would duel."""
    server = member(uid="B")
    removal = replace(write_update("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"))

    server.decide(link_with_updates(removal), acceptors="AC")

    assert server.replica.paxos.wish is None


# ------------------------------------------------------------------------- chains of older versions


def member_of_legacy_chain(*, votes_from: int = 0, master: str | None = None) -> ManualReplica:
    """Return a server whose chain does not store its membership yet."""
    # *bid* identifies a candidacy for master.
    master_link = None if master is None else NewMaster(uid=master, lease_seconds=1.0, bid="b")
    state = stored_state(instance=7, votes_from=votes_from, snapshot=Snapshot(master=master_link))
    server = ManualReplica(REPLICA_CLASS, state=state)
    server.start()
    return server


def test_an_old_chain_stores_its_membership_once_all_are_upgraded() -> None:
    server = member_of_legacy_chain()
    receive_position(server, "B", at=7, founding=LINK_0_WITHOUT_SETTINGS)
    assert server.replica.paxos.wish is None

    receive_position(server, "C", at=6, founding=LINK_0_WITHOUT_SETTINGS)

    rules = Rules(sessions_max=server.settings.sessions_max, machine_version=2)
    (update,) = link_with_updates(write_update("x")).updates
    proposed = server.replica.paxos.wish
    assert proposed == link_with_updates(
        replace(
            update,
            request_id=RequestID("birth-of-A.upgrade", 0),
            command=first_charter_command(INITIAL_MEMBERS, rules),
            since=7,
        )
    )


@pytest.mark.parametrize(
    "release, master", [(0, None), (CURRENT_RELEASE, "B")], ids=["older", "master"]
)
def test_the_upgrade_waits_for_older_servers_and_for_the_master(
    release: int, master: str | None
) -> None:
    server = member_of_legacy_chain(master=master)
    receive_position(server, "B", at=7, founding=LINK_0_WITHOUT_SETTINGS)
    receive_position(server, "C", at=7, founding=LINK_0_WITHOUT_SETTINGS, release=release)

    assert server.replica.paxos.wish is None
    assert (
        timer_changes(server.timeout(Timer.UPGRADE))[Timer.UPGRADE] == server.settings.sync_seconds
    )


def test_a_server_with_forgotten_votes_votes_as_soon_as_it_is_admitted() -> None:
    """No earlier incarnation can have got past the link that admits the current incarnation."""
    server = member_of_legacy_chain(votes_from=20)
    assert refusals(server.receive(Prepare(proposal_id=B2))) == [
        "no votes below link 20: some may have been forgotten"
    ]
    first_config = replace(
        write_update("x"), command=first_charter_command(INITIAL_MEMBERS, REPLICATED_SETTINGS)
    )

    server.decide(link_with_updates(first_config))

    assert server.state.votes_from == 8
    assert sent_messages(server.receive(Prepare(proposal_id=B2)), Promise) != []


# -------------------------------------------------------------------------- after losing a majority


def force_new_cluster(server: ManualReplica) -> None:
    assert isinstance(server.replica, Rejoining)
    server.replica.go_on_alone()


def test_the_last_survivor_continues_as_a_new_single_member_chain() -> None:
    """The survivor keeps the value that it accepted last, which may have been chosen."""
    server = member()
    server.receive(Accept(proposal_id=B2, value=link_with_updates(write_update("x"))))

    force_new_cluster(server)
    outbox = server.replica.take_outbox()

    assert outbox.save is not None
    state = outbox.save.state
    assert state.founding is not None
    assert state.chain_id not in ("", CHAIN_ID)
    assert state.instance == 5 + LINKS_SKIPPED
    assert state.acceptor.accepted_value == link_with_updates(write_update("x"))
    assert state.snapshot.charter == Charter(
        members=(Member(uid="A", birth=state.birth),),
        rules=REPLICATED_SETTINGS,
        since=state.instance - 1,
    )
    assert state.birth != "birth-of-A"
    assert server.replica.may_propose()


def test_the_survivor_of_a_chain_without_stored_membership_recovers_too() -> None:
    server = member_of_legacy_chain()

    force_new_cluster(server)

    config = server.replica.snapshot.charter
    assert config is not None
    assert config.rules == Rules(sessions_max=server.settings.sessions_max, machine_version=2)
    assert config.voters == ("A",)


# ------------------------------------------------------------------------------------- other chains


@pytest.mark.parametrize("chain_id, halts", [("chain-2", True), (CHAIN_ID, False)])
def test_a_server_halts_if_a_quorum_keeps_another_chain(chain_id: str, halts: bool) -> None:
    """
    The server may have the only copy of acknowledged writes, so it halts instead of joining.

    Reports can be stale, so it first asks its peers again, until the ``DOUBT`` timer fires.
    """
    server = member()
    for uid in "BC":
        assert server.receive(OtherChain(), sender=uid, instance=9, chain_id="chain-2").halt is None

    for uid in "BC":
        receive_position(
            server, uid, at=9, founding=replace(LINK_0_WITHOUT_SETTINGS, chain_id=chain_id)
        )
    halt = server.timeout(Timer.DOUBT).halt

    assert (halt is not None) == halts
    assert halt is None or "The other servers keep chain chain-2, at link 9" in halt


def test_a_stale_mismatch_report_about_the_own_chain_is_ignored() -> None:
    """Such reports were meant for an earlier incarnation."""
    server = member()

    for uid in "BC":
        assert server.receive(OtherChain(), sender=uid, chain_id=CHAIN_ID).halt is None


# ------------------------------------------------------------------------------------- in a cluster


def reconfigure(cluster: SimulatedCluster, uid: str, *arguments: str) -> None:
    """Submit a change of members or settings at *uid*, and let it take effect."""
    config = cluster.servers[uid].replica.snapshot.charter
    assert config is not None
    first, second, *rest = arguments
    call = cluster.submit(uid, ("MULTIPAXOS", first, second, str(config.since), *rest))
    cluster.run_for(3.0)
    assert result_of(call) is True


def voters(cluster: SimulatedCluster) -> set[str]:
    """Return the distinct voter lists of the running members."""
    return {"".join(server.replica.voters) for server in cluster.live() if server.replica.is_member}


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "strategies", [STRATEGIES_WITHOUT_MASTER, STRATEGIES_WITH_MASTER], ids=["plain", "master"]
)
def test_a_cluster_grows_from_one_to_five_and_shrinks_to_three(strategies: tuple[str, ...]) -> None:
    cluster = SimulatedCluster("ABCDE", founders="A", strategies=strategies)
    cluster.start()
    cluster.run_for(3.0)
    for uid in "BCDE":
        reconfigure(cluster, "A", "MEMBERS", "ADD", uid, f"{uid}:1", f"{uid}:2")
    assert voters(cluster) == {"ABCDE"}

    reconfigure(cluster, "B", "MEMBERS", "REMOVE", "A")
    reconfigure(cluster, "B", "MEMBERS", "REMOVE", "E")
    cluster.crash("A")
    cluster.crash("E")
    call = cluster.submit("C", ("SET", "x"))
    cluster.run_for(3.0)

    assert voters(cluster) == {"BCD"}
    assert result_of(call) is True
    assert {server.replica.snapshot.value for server in cluster.live()} == {"x"}


def test_a_server_that_lost_its_disk_votes_again_soon() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    cluster.crash("C")
    cluster.wipe("C")
    cluster.restart("C")
    cluster.run_for(1.0)
    cluster.crash("B")

    call = cluster.submit("A", ("SET", "y"))
    cluster.run_for(5.0)

    assert chosen_link_number(call) >= 3
    assert cluster.servers["C"].replica.snapshot.value == "y"


def test_readmission_waits_while_another_server_is_down() -> None:
    """A alone is not a majority, and C must not vote on its own admission."""
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    for uid in "BC":
        cluster.crash(uid)
    cluster.wipe("C")
    cluster.restart("C")

    call = cluster.submit("A", ("SET", "y"))
    cluster.run_for(30.0)

    assert cluster.unanswered == [call]
    assert not cluster.servers["C"].replica.is_member


def test_servers_that_lost_their_disks_bootstrap_no_second_chain() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    for uid in "ABC":
        cluster.crash(uid)
    for uid in "AB":
        cluster.wipe(uid)
    cluster.start("A", "B")
    cluster.run_for(10.0)
    assert {server.replica.chain_id for server in cluster.live()} == {""}

    cluster.start("C")
    cluster.run_for(10.0)

    assert {server.replica.snapshot.value for server in cluster.live()} == {"x"}
    assert len({server.replica.chain_id for server in cluster.live()}) == 1


def test_a_late_server_delays_the_bootstrap() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER)
    cluster.start("A", "B")
    cluster.run_for(10.0)
    assert current_link_numbers(cluster) == [0, 0]

    cluster.start("C")
    cluster.run_for(5.0)

    assert min(current_link_numbers(cluster)) >= 1
    assert len({server.replica.founding for server in cluster.live()}) == 1


@pytest.mark.slow
@pytest.mark.no_coverage
@pytest.mark.parametrize("seed", range(20))
def test_a_server_that_loses_its_disk_during_bootstrap_does_not_break_it(seed: int) -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, seed=seed)
    cluster.start()
    assert cluster.run_until(lambda: bool(trace_events(cluster, "promised")), limit_seconds=5.0)
    cluster.run_for(seed / 4000)
    victim = "ABC"[seed % 3]
    cluster.crash(victim)
    cluster.wipe(victim)
    cluster.start(victim)
    cluster.run_for(10.0)

    assert len({server.replica.founding for server in cluster.live()}) == 1
    assert all(server.replica.is_member for server in cluster.live())


@pytest.mark.parametrize(
    "strategies", [STRATEGIES_WITHOUT_MASTER, STRATEGIES_WITH_MASTER], ids=["plain", "master"]
)
def test_a_chain_of_an_older_version_gets_members_while_clients_write(
    strategies: tuple[str, ...],
) -> None:
    states = {uid: stored_state(uid) for uid in "ABC"}
    states["C"] = stored_state("C", birth="second", founders=(), votes_from=9)
    cluster = SimulatedCluster(strategies=strategies, disks=lambda uid: SimulatedDisk(states[uid]))
    cluster.invariants.take_as_chosen(0, LINK_0_WITHOUT_SETTINGS)
    cluster.start()
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(15.0)

    configs = {server.replica.snapshot.charter for server in cluster.live()}
    assert result_of(call) is True
    assert len(configs) == 1
    (config,) = configs
    assert config is not None
    assert config.has_voter("C", "second")
    assert all(server.replica.is_member for server in cluster.live())


def test_servers_without_a_permission_begin_a_chain_only_with_a_backup() -> None:
    cluster = SimulatedCluster(strategies=STRATEGIES_WITHOUT_MASTER, founded=True)
    cluster.start()
    state = cluster.servers["A"].replica.durable
    for uid in cluster.uids:
        cluster.crash(uid)
        cluster.wipe(uid)
    refusing = {"why_not_to_found": staticmethod(lambda: "nobody has asked")}
    cluster.replica_class = type("Refusing", (cluster.replica_class,), refusing)
    cluster.start()
    cluster.run_for(10)
    assert {server.replica.founding_refusal for server in cluster.live()} == {"nobody has asked"}

    cluster.crash("B")
    cluster.restore("B", state)
    cluster.start("B")
    cluster.run_for(10)

    assert all(server.replica.chain_id for server in cluster.live())
    assert not any(server.replica.founding_refusal for server in cluster.live())
