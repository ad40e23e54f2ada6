"""Rejoining: how a server finds its place in a new chain, or in one that there is."""

from dataclasses import replace

import pytest
from tests.chain.support import (
    CHAIN,
    CHARTER,
    FOUNDERS,
    FOUNDING,
    RULES,
    Hand,
    events,
    link_of,
    refusals,
    sent,
    stored,
    timers,
    write,
)
from tests.strategies.support import MASTER, PLAIN, instances, link_of_call, result_of, traced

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
    RELEASE,
    CatchUp,
    Forward,
    IAmAt,
    OtherChain,
    Sync,
    WhereAreYou,
)
from multipaxos.chain.succession import LINKS_SKIPPED
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.machines.charter import Charter, Member, Rules, begin_command, name_command
from multipaxos.machines.dictionary import Dictionary
from multipaxos.runtime.node.majority import link_at
from multipaxos.strategies.rejoin import FOUNDING_NUMBERS, NEAR_LINKS, Rejoining

A2 = ProposalID(2, "A")
B2 = ProposalID(2, "B")
SYNCED = compose(("recovery", "upgrade", "rejoin", "sync"))
KNOWN = Snapshot(charter=CHARTER)
FOUNDED = Founding(chain_id=CHAIN, machine_kind="register", founders=FOUNDERS, rules=RULES)


def lost(servers: str = "ABC", uid: str = "A") -> Hand:
    """Return a server that has just begun without memory."""
    hand = Hand(SYNCED, uid=uid, servers=servers, memoryless=True)
    hand.start()
    return hand


def member(snapshot: Snapshot = KNOWN, *, uid: str = "A", birth: str | None = None) -> Hand:
    """Return a server that has started with a chain that knows its members, at link 5."""
    state = stored(uid, birth=birth, instance=5, snapshot=snapshot, founding=FOUNDED)
    hand = Hand(SYNCED, uid=uid, state=state)
    hand.start()
    return hand


def tell(
    hand: Hand,
    sender: str,
    *,
    at: int = 0,
    founding: Founding | None = None,
    asked_in: str | None = None,
    release: int = RELEASE,
) -> Outbox:
    """Let *sender* answer where it is, to the question of the present life unless told."""
    message = IAmAt(
        asked_in=hand.value.birth if asked_in is None else asked_in,
        birth=f"birth-of-{sender}",
        newborn=founding is None,
        may_have_voted_on=at,
        founders=(),
        founding=founding,
        release=release,
    )
    return hand.receive(message, sender=sender, chain_id="")


def waiting(outbox: Outbox) -> list[str]:
    """Return what the server says that it waits for."""
    return [event.text for event in events(outbox, EventKind.WAITING)]


# ------------------------------------------------------------------------------------------- asking


def test_a_server_without_memory_asks_all_others_and_asks_again() -> None:
    """It goes on asking every half second, under the name of its present life."""
    hand = Hand(Rejoining, memoryless=True)
    question = WhereAreYou(birth=hand.value.birth, release=RELEASE)

    for outbox in (hand.start(), hand.timeout(Timer.REJOIN)):
        assert sent(outbox) == [("B", question), ("C", question)]
        assert timers(outbox) == {Timer.REJOIN: 0.5}


def test_a_member_asks_nobody() -> None:
    """It has its memory, its chain and its vote."""
    hand = Hand(Rejoining, state=stored(snapshot=KNOWN))

    assert sent(hand.start()) == []
    assert hand.timeout(Timer.REJOIN) == Outbox()


def test_i_am_at_reports_the_whole_position() -> None:
    """Where this server is, what it understands, and the chain's first link."""
    hand = Hand(Rejoining, state=stored(instance=7))

    outbox = hand.receive(WhereAreYou(birth="life-of-B", release=RELEASE))

    answer = IAmAt(
        asked_in="life-of-B",
        birth="birth-of-A",
        newborn=False,
        may_have_voted_on=7,
        founders=(),
        founding=FOUNDING,
        release=RELEASE,
        clock=0.0,
    )
    assert sent(outbox) == [("B", answer)]


@pytest.mark.parametrize("release", [0, 1])
def test_an_older_server_gets_no_fields_that_it_would_refuse(release: int) -> None:
    """It knows no field for the clock, and would drop the whole answer."""
    hand = Hand(Rejoining, state=stored(instance=7))

    ((_, answer),) = sent(hand.receive(WhereAreYou(birth="life-of-B", release=release)))

    assert isinstance(answer, IAmAt)
    assert answer.clock is None


def test_forgotten_votes_are_reported_as_cast() -> None:
    """For servers of the older version, which sit out the links where they may have."""
    hand = Hand(Rejoining, state=stored(instance=7, votes_from=9))

    ((_, answer),) = sent(hand.receive(WhereAreYou(birth="b")))

    assert isinstance(answer, IAmAt)
    assert answer.may_have_voted_on == 8


def test_an_older_server_gets_a_reply_in_its_own_format() -> None:
    """It may have lost its memory while the others are started anew, one by one."""
    hand = Hand(Rejoining)

    ((_, answer),) = sent(hand.receive(WhereAreYou(birth="b")))

    assert isinstance(answer, IAmAt)
    assert answer.release == 0


def test_answers_to_an_earlier_life_do_not_count() -> None:
    """They may be older than what this server voted, and forgot, since."""
    hand = lost()

    tell(hand, "B", asked_in="an earlier life")
    tell(hand, "C")

    assert hand.value.waits_for() == ("B",)
    assert hand.value.memoryless


# ----------------------------------------------------------------------------------------- founding


def test_all_servers_found_a_chain() -> None:
    """The first of them proposes it, with all as they are now, and the rules as configured."""
    hand = lost()
    tell(hand, "B")

    outbox = tell(hand, "C")

    (event,) = events(outbox, EventKind.FOUNDED)
    assert event.text == "founds a chain with A, B, C"
    founding = hand.value.paxos.wish
    assert isinstance(founding, Founding)
    assert dict(founding.founders) == {"A": hand.value.birth, "B": "birth-of-B", "C": "birth-of-C"}
    assert founding.rules == Rules(
        sessions_max=hand.settings.sessions_max, machine_version=RELEASE, quota_mib=2048
    )
    assert founding.machine_kind == "register"
    assert len(founding.chain_id) == 16


def test_the_waiting_event_names_the_missing_servers() -> None:
    """A majority is not enough: it may lose its memory, and found another chain."""
    hand = lost()

    outbox = tell(hand, "B")

    assert waiting(outbox) == ["knows no chain: waits for word of C"]
    assert hand.value.waits_for() == ("C",)
    assert not hand.value.may_propose()


def test_the_same_wait_is_reported_once() -> None:
    """Not with each answer that is repeated."""
    hand = lost()
    tell(hand, "B")

    assert waiting(tell(hand, "B")) == []


def test_other_founders_step_in_when_the_first_is_slow() -> None:
    """All have the same wish; without an order among them they would duel."""
    hand = lost(uid="B")
    for uid in "AC":
        tell(hand, uid)
    assert not hand.value.may_propose()

    hand.timeout(Timer.REJOIN)

    assert hand.value.may_propose()
    assert isinstance(hand.value.paxos.wish, Founding)


def test_a_founder_waits_for_servers_of_an_older_version() -> None:
    """They do not understand such a first link."""
    hand = lost()
    tell(hand, "B", release=0)

    assert waiting(tell(hand, "C")) == ["founds no chain with servers of an older version: B"]
    assert hand.value.memoryless


def test_link_0_needs_all_votes() -> None:
    """Two of three decide any other link."""
    hand = Hand(Rejoining, state=stored(founding=None, instance=0))
    hand.start()

    assert not hand.value.quorums.have_promised("AB")
    assert not hand.value.quorums.have_accepted("AB")
    assert hand.value.quorums.can_decide("ABC")


def test_two_lives_do_not_use_the_same_number_for_link_0() -> None:
    """The first of them may have asked for votes before it lost its memory."""
    numbers = set()
    for seed in range(3):
        hand = Hand(SYNCED, memoryless=True, seed=seed)
        hand.start()
        for uid in "BC":
            tell(hand, uid)
        hand.value.start_round()
        numbers.add(hand.value.paxos.proposal_id.number)

    assert len(numbers) == 3
    assert max(numbers) <= FOUNDING_NUMBERS + 2


def test_a_founder_goes_beyond_a_vote_of_an_earlier_life() -> None:
    """It would not count that server's vote under a lower number, and so wait for ever."""
    hand = lost()
    for uid in "BC":
        tell(hand, uid)
    hand.value.start_round()
    stale = ProposalID(hand.value.paxos.proposal_id.number + 7, "C")

    vote = Accepted(acceptor="B", proposal_id=stale, value=FOUNDED)
    outbox = hand.receive(vote, sender="B", chain_id="")

    assert events(outbox, EventKind.ROUND_LOST)
    assert hand.value.paxos.proposal_id > stale


def test_a_single_server_founds_alone() -> None:
    """It is all servers, unless another one speaks up in time."""
    hand = Hand(compose(PLAIN), servers="A", memoryless=True)
    hand.start()

    hand.timeout(Timer.GRACE)
    outbox = hand.timeout(Timer.REJOIN)

    assert outbox.save is not None
    assert hand.state.founding is not None
    assert hand.state.snapshot.charter is not None
    assert hand.state.snapshot.charter.members == (Member(uid="A", birth=hand.value.birth),)
    assert hand.state.instance == 1


def test_link_0_comes_before_all_updates() -> None:
    """No other link can stand there."""
    hand = lost()
    hand.write("x")
    for uid in "BC":
        tell(hand, uid)
    first_wish = hand.value.paxos.wish

    hand.decide(
        replace(FOUNDED, founders=(("A", hand.value.birth), *FOUNDERS[1:])), acceptors="ABC"
    )

    assert isinstance(first_wish, Founding)
    assert hand.value.paxos.wish == link_of(write("x", since=0))


def test_a_proposer_does_not_finish_a_founding_of_other_servers() -> None:
    """With the votes of A and B alone, it would decide a link 0 that C has never accepted."""
    hand = lost(servers="AB")
    tell(hand, "B")
    hand.value.start_round()
    number = hand.value.paxos.proposal_id
    promise = Promise(acceptor="B", proposal_id=number, accepted_id=B2, accepted_value=FOUNDED)

    outbox = hand.receive(promise, sender="B", chain_id="")

    assert sent(outbox, Accept) == []
    assert waiting(outbox) == ["founds no chain, for B has voted for one with A, B, C"]


def test_nobody_votes_for_a_chain_that_an_older_version_founds() -> None:
    """It would be founded by a majority."""
    hand = lost()

    outbox = hand.receive(Accept(proposal_id=B2, value=FOUNDING), chain_id="")

    assert sent(outbox, Accepted) == []
    assert refusals(outbox) == ["B founds a chain as older versions do"]


# ---------------------------------------------------------------------------------- joining a chain


def test_an_existing_chain_is_joined() -> None:
    """One server that knows it is enough to keep the others from founding another."""
    hand = lost()
    tell(hand, "B")

    outbox = tell(hand, "C", at=7, founding=FOUNDED)

    assert sent(outbox, Sync) == [("C", Sync(votes_from=0))]
    assert events(outbox, EventKind.FOUNDED) == []


def test_a_server_that_lost_its_state_catches_up_and_asks_to_be_admitted() -> None:
    """Its new life is no member yet; it neither votes nor proposes."""
    hand = lost()
    tell(hand, "C", at=7, founding=FOUNDED)

    outbox = hand.catch_up(7, KNOWN, founding=FOUNDED)

    wish = Update(
        request_id=RequestID(hand.value.birth, 1),
        command=name_command("A", hand.value.birth, "birth-of-A"),
        since=7,
    )
    assert sent(outbox, Forward) == [
        ("B", Forward(updates=(wish,))),
        ("C", Forward(updates=(wish,))),
    ]
    assert timers(outbox)[Timer.REJOIN] == 0.5
    assert not hand.value.may_propose()
    assert refusals(hand.receive(Prepare(proposal_id=B2))) == [
        "this server, as it is now, is not a member"
    ]
    assert sent(hand.timeout(Timer.REJOIN), Forward) == sent(outbox, Forward)


def test_an_admitted_server_votes_from_the_next_link_on() -> None:
    """An earlier life cannot have voted there: it would have known of this one."""
    hand = member(birth="second")
    named = replace(write("x"), command=name_command("A", "second", "birth-of-A"))

    outbox = hand.decide(link_of(named))

    (event,) = events(outbox, EventKind.REJOINED)
    assert event.text == "is a member, and votes from link 6 on"
    assert hand.state.votes_from == 6
    assert sent(hand.receive(Prepare(proposal_id=B2)), Promise) != []


def test_a_newcomer_does_not_choose_between_different_chains() -> None:
    """Somebody must end the wrong servers."""
    hand = lost()
    tell(hand, "B", at=4, founding=FOUNDED)

    outbox = tell(hand, "C", at=4, founding=replace(FOUNDED, chain_id="chain-2"))

    assert waiting(outbox) == ["hears of different chains: end the wrong servers"]


@pytest.mark.parametrize("catches_up", [False, True])
def test_a_server_with_another_state_machine_halts(catches_up: bool) -> None:
    """It could not apply a single link."""
    hand = Hand(SYNCED, memoryless=True, machine=Dictionary())
    hand.start()

    if catches_up:
        outbox = hand.catch_up(7, KNOWN, founding=FOUNDED)
    else:
        outbox = tell(hand, "B", at=7, founding=FOUNDED)

    assert outbox.halt == (
        "This chain has the state machine register, but this server was started with dictionary: "
        "start it with the "
        "chain's kind, --state-machine register."
    )
    assert hand.value.memoryless


# -------------------------------------------------------------------------------------- the members


def test_a_server_that_nobody_added_waits_and_follows() -> None:
    """It has no say, and tells its clients so."""
    hand = Hand(SYNCED, uid="D", servers="ABCD", memoryless=True)
    hand.start()
    tell(hand, "B", at=7, founding=FOUNDED)

    outbox = hand.catch_up(7, KNOWN, founding=FOUNDED)
    (answer,) = hand.write("x").answers

    assert waiting(outbox) == ["is not a member of the cluster yet: it waits to be added"]
    assert ("A", Sync(votes_from=0)) in sent(outbox, Sync)
    assert answer.outcome == Refused(reason="D is not a member of the cluster: ask A or B or C")


def test_an_outsider_does_not_refuse_an_update_that_it_took_earlier() -> None:
    """It may have forwarded it, so a refusal would be a lie. It will never learn the outcome."""
    hand = Hand(SYNCED, uid="D", servers="ABCD", memoryless=True)
    hand.start()
    hand.write("x")
    (update,) = hand.value.queue.values()
    tell(hand, "B", at=7, founding=FOUNDED)

    (answer,) = hand.catch_up(7, KNOWN, founding=FOUNDED).answers

    assert isinstance(answer.outcome, Unknown)
    assert not hand.receive(Forward(updates=(update,))).answers


def test_a_server_without_state_joins_no_chain_that_nobody_has_told_it_of() -> None:
    """A snapshot that was under way during a restore would bring the old chain back."""
    hand = lost()

    outbox = hand.catch_up(7, KNOWN, founding=FOUNDED)

    assert hand.value.founding is None
    assert sent(outbox) == [("B", WhereAreYou(birth=hand.value.birth, release=RELEASE))]


def test_a_newcomer_catches_up_before_it_counts() -> None:
    """A member that is far behind would be missing at each vote."""
    hand = member()
    wish = replace(write("x"), command=name_command("B", "second", "birth-of-B"))
    hand.catch_up(NEAR_LINKS + 6, KNOWN, founding=FOUNDED)

    far = hand.receive(Forward(updates=(wish,)), instance=5)
    near = hand.receive(Forward(updates=(wish,)), instance=6)

    assert [receiver for receiver, _ in sent(far, CatchUp)] == ["B"]
    assert far.save is near.save is None
    assert hand.value.paxos.wish == link_of(wish)


def test_peer_positions_come_from_their_replies() -> None:
    """Of those that are members in the life in which they answered."""
    hand = member()
    unknown = link_at(hand.value, "B")
    tell(hand, "B", at=7, founding=FOUNDED)

    assert unknown is link_at(hand.value, "C") is None
    assert link_at(hand.value, "A") == 5
    assert link_at(hand.value, "B") == 7
    assert link_at(member(birth="second").value, "A") is None


def test_a_member_that_is_removed_votes_no_longer() -> None:
    """It stays, and says so; but it leads no newcomer to what it knows."""
    newcomer = WhereAreYou(birth="d")
    hand = member()
    removal = replace(write("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "A"))

    outbox = hand.decide(link_of(removal))
    assert sent(hand.receive(newcomer, sender="D", chain_id="")) == []

    assert waiting(outbox) == ["is no member of the cluster any more: it votes no longer"]
    # Somebody may add it again: only an answer tells it of that for certain.
    assert [to for to, _ in sent(hand.timeout(Timer.REJOIN), Sync)] == ["B", "C"]
    assert sent(hand.receive(Prepare(proposal_id=B2)), Promise) == []


def test_two_servers_with_one_uid_do_not_keep_replacing_each_other() -> None:
    """The one that was a member, and is one no more, stops."""
    hand = member()
    other = replace(write("x"), command=name_command("A", "another machine", "birth-of-A"))
    other = replace(other, command=name_command("A", "another", "birth-of-A"))

    outbox = hand.decide(link_of(other))

    assert outbox.halt is not None
    assert outbox.halt.startswith("Another server was started as A, without the state of this one")


def test_a_link_follows_a_change_of_members_at_once() -> None:
    """Until then, who was removed must stay: others may not know yet."""
    hand = member()
    removal = replace(write("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"))

    hand.decide(link_of(removal))

    assert hand.value.paxos.wish == Nothing()


def test_only_one_server_proposes_the_link_after_a_change() -> None:
    """All at once would duel."""
    hand = member(uid="B")
    removal = replace(write("x"), command=("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C"))

    hand.decide(link_of(removal), acceptors="AC")

    assert hand.value.paxos.wish is None


# ------------------------------------------------------------------------- chains of older versions


def older(*, votes_from: int = 0, master: str | None = None) -> Hand:
    """Return a server whose chain does not know its members yet."""
    bid = None if master is None else NewMaster(uid=master, lease_seconds=1.0, bid="b")
    state = stored(instance=7, votes_from=votes_from, snapshot=Snapshot(master=bid))
    hand = Hand(SYNCED, state=state)
    hand.start()
    return hand


def test_an_old_chain_gets_its_charter_once_all_are_upgraded() -> None:
    """Each is named as it is now."""
    hand = older()
    tell(hand, "B", at=7, founding=FOUNDING)
    assert hand.value.paxos.wish is None

    tell(hand, "C", at=6, founding=FOUNDING)

    rules = Rules(sessions_max=hand.settings.sessions_max, machine_version=2)
    (update,) = link_of(write("x")).updates
    wish = hand.value.paxos.wish
    assert wish == link_of(
        replace(
            update,
            request_id=RequestID("birth-of-A.upgrade", 0),
            command=begin_command(FOUNDERS, rules),
            since=7,
        )
    )


@pytest.mark.parametrize("release, master", [(0, None), (RELEASE, "B")], ids=["older", "master"])
def test_the_upgrade_waits_for_older_servers_and_for_the_master(
    release: int, master: str | None
) -> None:
    """For the last server to be started anew; where there is a master, for what it does."""
    hand = older(master=master)
    tell(hand, "B", at=7, founding=FOUNDING)
    tell(hand, "C", at=7, founding=FOUNDING, release=release)

    assert hand.value.paxos.wish is None
    assert timers(hand.timeout(Timer.UPGRADE))[Timer.UPGRADE] == hand.settings.sync_seconds


def test_a_server_below_votes_from_votes_as_soon_as_it_is_admitted() -> None:
    """The chain knows its present life, and an earlier one cannot have seen that."""
    hand = older(votes_from=20)
    assert refusals(hand.receive(Prepare(proposal_id=B2))) == [
        "no votes below link 20: some may have been forgotten"
    ]
    begun = replace(write("x"), command=begin_command(FOUNDERS, RULES))

    hand.decide(link_of(begun))

    assert hand.state.votes_from == 8
    assert sent(hand.receive(Prepare(proposal_id=B2)), Promise) != []


# --------------------------------------------------------------------------------- after a disaster


def go_on_alone(hand: Hand) -> None:
    """Tell the server that a majority is gone for good."""
    assert isinstance(hand.value, Rejoining)
    hand.value.go_on_alone()


def test_the_last_survivor_goes_on_alone_as_another_chain() -> None:
    """With what it has, and with what it accepted last: that may have been decided."""
    hand = member()
    hand.receive(Accept(proposal_id=B2, value=link_of(write("x"))))

    go_on_alone(hand)
    outbox = hand.value.take_outbox()

    assert outbox.save is not None
    state = outbox.save.state
    assert state.founding is not None
    assert state.chain_id not in ("", CHAIN)
    assert state.instance == 5 + LINKS_SKIPPED
    assert state.acceptor.accepted_value == link_of(write("x"))
    assert state.snapshot.charter == Charter(
        members=(Member(uid="A", birth=state.birth),), rules=RULES, since=state.instance - 1
    )
    assert state.birth != "birth-of-A"
    assert hand.value.may_propose()


def test_the_survivor_of_a_chain_without_a_charter_recovers_too() -> None:
    """The rules are then as configured."""
    hand = older()

    go_on_alone(hand)

    charter = hand.value.snapshot.charter
    assert charter is not None
    assert charter.rules == Rules(sessions_max=hand.settings.sessions_max, machine_version=2)
    assert charter.voters == ("A",)


# ------------------------------------------------------------------------------------- other chains


@pytest.mark.parametrize("chain_id, halts", [("chain-2", True), (CHAIN, False)])
def test_a_server_halts_if_a_quorum_keeps_another_chain(chain_id: str, halts: bool) -> None:
    """It may hold the only copy of what clients were told. But it asks first: news can be late."""
    hand = member()
    for uid in "BC":
        assert hand.receive(OtherChain(), sender=uid, instance=9, chain_id="chain-2").halt is None

    for uid in "BC":
        tell(hand, uid, at=9, founding=replace(FOUNDING, chain_id=chain_id))
    halt = hand.timeout(Timer.DOUBT).halt

    assert (halt is not None) == halts
    assert halt is None or "The other servers keep chain chain-2, at link 9" in halt


def test_a_stale_other_chain_about_the_own_chain_is_ignored() -> None:
    """They were sent to an earlier life."""
    hand = member()

    for uid in "BC":
        assert hand.receive(OtherChain(), sender=uid, chain_id=CHAIN).halt is None


# ------------------------------------------------------------------------------------- in a cluster


def change(cluster: SimulatedCluster, uid: str, *words: str) -> None:
    """Ask *uid* for a change of the members or rules, and let it take effect."""
    charter = cluster.servers[uid].replica.snapshot.charter
    assert charter is not None
    first, second, *rest = words
    call = cluster.submit(uid, ("MULTIPAXOS", first, second, str(charter.since), *rest))
    cluster.run_for(3.0)
    assert result_of(call) is True


def voters(cluster: SimulatedCluster) -> set[str]:
    """Return the members, if all servers that are some agree on them."""
    return {"".join(s.replica.voters) for s in cluster.live() if s.replica.is_member}


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("strategies", [PLAIN, MASTER], ids=["plain", "master"])
def test_a_cluster_grows_from_one_to_five_and_shrinks_to_three(strategies: tuple[str, ...]) -> None:
    """While a client writes; the first server, and master, is among those that go."""
    cluster = SimulatedCluster("ABCDE", founders="A", strategies=strategies)
    cluster.start()
    cluster.run_for(3.0)
    for uid in "BCDE":
        change(cluster, "A", "MEMBERS", "ADD", uid, f"{uid}:1", f"{uid}:2")
    assert voters(cluster) == {"ABCDE"}

    change(cluster, "B", "MEMBERS", "REMOVE", "A")
    change(cluster, "B", "MEMBERS", "REMOVE", "E")
    cluster.crash("A")
    cluster.crash("E")
    call = cluster.submit("C", ("SET", "x"))
    cluster.run_for(3.0)

    assert voters(cluster) == {"BCD"}
    assert result_of(call) is True
    assert {s.replica.snapshot.value for s in cluster.live()} == {"x"}


def test_a_server_that_lost_its_memory_votes_again_soon() -> None:
    """Then the cluster can do without another one."""
    cluster = SimulatedCluster(strategies=PLAIN, founded=True)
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

    assert link_of_call(call) >= 3
    assert cluster.servers["C"].replica.snapshot.value == "y"


def test_readmission_waits_while_another_server_is_down() -> None:
    """One other server is no majority: nothing is decided with the help of the forgetful one."""
    cluster = SimulatedCluster(strategies=PLAIN, founded=True)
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


def test_servers_that_lost_their_memory_found_no_second_chain() -> None:
    """A majority of them is not enough: the third has everything."""
    cluster = SimulatedCluster(strategies=PLAIN, founded=True)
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


def test_a_late_server_delays_the_founding() -> None:
    """Nobody begins without it."""
    cluster = SimulatedCluster(strategies=PLAIN)
    cluster.start("A", "B")
    cluster.run_for(10.0)
    assert instances(cluster) == [0, 0]

    cluster.start("C")
    cluster.run_for(5.0)

    assert min(instances(cluster)) >= 1
    assert len({server.replica.founding for server in cluster.live()}) == 1


@pytest.mark.slow
@pytest.mark.uncounted
@pytest.mark.parametrize("seed", range(20))
def test_a_founder_that_loses_its_memory_in_the_middle_does_not_spoil_the_chain(seed: int) -> None:
    """Whatever it was asked for before."""
    cluster = SimulatedCluster(strategies=PLAIN, seed=seed)
    cluster.start()
    assert cluster.run_until(lambda: bool(traced(cluster, "promised")), limit_seconds=5.0)
    cluster.run_for(seed / 4000)
    victim = "ABC"[seed % 3]
    cluster.crash(victim)
    cluster.wipe(victim)
    cluster.start(victim)
    cluster.run_for(10.0)

    assert len({server.replica.founding for server in cluster.live()}) == 1
    assert all(server.replica.is_member for server in cluster.live())


@pytest.mark.parametrize("strategies", [PLAIN, MASTER], ids=["plain", "master"])
def test_a_chain_of_an_older_version_gets_members_while_clients_write(
    strategies: tuple[str, ...],
) -> None:
    """With what such servers have on their disks; one of them had lost its memory there."""
    states = {uid: stored(uid) for uid in "ABC"}
    states["C"] = stored("C", birth="second", founders=(), votes_from=9)
    cluster = SimulatedCluster(strategies=strategies, disks=lambda uid: SimulatedDisk(states[uid]))
    cluster.invariants.take_as_chosen(0, FOUNDING)
    cluster.start()
    call = cluster.submit("A", ("SET", "x"))
    cluster.run_for(15.0)

    charters = {server.replica.snapshot.charter for server in cluster.live()}
    assert result_of(call) is True
    assert len(charters) == 1
    (charter,) = charters
    assert charter is not None
    assert charter.names("C", "second")
    assert all(server.replica.is_member for server in cluster.live())
