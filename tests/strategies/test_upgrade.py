"""A chain adopts the newest machine and a quota, but only once all its members know them."""

from dataclasses import replace

import pytest
from immutables import Map
from tests.chain.support import CHARTER, FOUNDING, Hand, stored
from tests.chain.test_versions import CounterByTen

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import RELEASE, IAmAt, WhereAreYou
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.charter import Charter, Member, Rules, amend, quota_mib_of
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.state_machine import Failure

SERVER = compose(strategy_names(master=False))
SECOND_RULES = Rules(sessions_max=9, machine_version=2)
SECOND = replace(CHARTER, rules=SECOND_RULES)
UPGRADING = compose(("resolution", "upgrade"))


def member(charter: Charter = SECOND) -> Hand:
    """Return a member of a chain of the second release."""
    state = stored(instance=7, snapshot=Snapshot(charter=charter))
    hand = Hand(UPGRADING, state=state)
    hand.start()
    return hand


def report(hand: Hand, founding: Founding | None = FOUNDING, **releases: int) -> None:
    """Let peers report their *releases*."""
    for uid, release in releases.items():
        message = IAmAt(
            asked_in=hand.value.birth,
            birth=f"birth-of-{uid}",
            newborn=founding is None,
            may_have_voted_on=0,
            founders=(),
            founding=founding,
            release=release,
        )
        hand.receive(message, sender=uid, chain_id="")


def release_told(hand: Hand, chain_id: str) -> int:
    """Return the release that the server reports to a peer in the chain *chain_id*."""
    question = WhereAreYou(birth="b", release=RELEASE)
    (reply,) = hand.receive(question, sender="B", chain_id=chain_id).send
    assert isinstance(reply.message, IAmAt)
    return reply.message.release


@pytest.mark.parametrize(
    "version, value, harm",
    [
        (3, "\0" + "x" * 900_000, "to 1.1 MiB, over its quota of 1 MiB"),
        (3, "\U0010ffff" * 900_000, "stop all servers for about 0.0 s"),
        (3, Map(dict.fromkeys(map(str, range(50_000)), "")), "visits all keys"),
        (3, "é" * 900_000, None),
        (4, "\0" + "x" * 900_000, None),
    ],
    ids=["a pickle", "random bytes", "many keys", "text", "packed already"],
)
def test_a_server_warns_of_what_a_switch_to_version_4_would_do(
    version: int, value: object, harm: str | None
) -> None:
    """When it starts. A member of that release would propose it, once the oldest has left."""
    rules = Rules(sessions_max=9, machine_version=version, quota_mib=1)
    snapshot = Snapshot(value=value, charter=replace(CHARTER, rules=rules))
    settings = Settings(lease_seconds=1 if harm and "quota" in harm else 0.08)
    hand = Hand(UPGRADING, state=stored(instance=7, snapshot=snapshot), settings=settings)

    warning = hand.start().warning

    assert harm in warning if warning and harm else warning == harm


def test_a_chain_of_the_second_release_gets_the_new_machine_and_a_quota() -> None:
    """Each takes a link, and then the servers stop asking."""
    hand = member()

    for _ in range(2):
        report(hand, B=RELEASE, C=RELEASE)
        hand.decide(hand.value.paxos.wish)
    report(hand, B=RELEASE, C=RELEASE)

    assert hand.value.snapshot.charter == replace(
        SECOND, rules=replace(SECOND_RULES, machine_version=RELEASE, quota_mib=2048), since=8
    )
    assert hand.value.paxos.wish is None
    assert hand.timeout(Timer.UPGRADE).send == ()


def test_a_chain_moves_only_as_far_as_its_oldest_member_can_follow() -> None:
    """It goes on asking, and takes the last step when that member is upgraded too. It skips 4."""
    hand, versions = member(), []

    for release in (3, 3, 4, RELEASE):
        report(hand, B=RELEASE, C=release)
        if hand.value.paxos.wish is not None:
            hand.decide(hand.value.paxos.wish)
        versions.append(hand.value.machine.version)

    assert versions == [3, 3, 3, RELEASE]


def test_one_older_member_holds_the_upgrade_back() -> None:
    """It would not understand the links."""
    hand = member()

    report(hand, B=RELEASE, C=2)

    assert hand.value.paxos.wish is None


def test_a_server_that_holds_the_version_proposes_no_switch() -> None:
    """After the operator's own switch, the remaining steps follow."""
    hand = member()
    hand.value.holds_version = True

    report(hand, B=RELEASE, C=RELEASE)
    assert hand.value.paxos.wish is None

    hand = member(replace(SECOND, rules=replace(SECOND_RULES, machine_version=RELEASE)))
    hand.value.holds_version = True
    report(hand, B=RELEASE, C=RELEASE)
    hand.decide(hand.value.paxos.wish)
    assert quota_mib_of(hand.value.snapshot.charter) == 2048


@pytest.mark.parametrize("holds, release", [(True, 3), (False, RELEASE)])
def test_one_server_can_hold_the_version_for_all(holds: bool, release: int) -> None:
    """It tells the others the release that the chain needs, and they wait for it."""
    charter = replace(SECOND, rules=replace(SECOND_RULES, machine_version=3))
    hand = Hand(SERVER, state=stored(instance=7, snapshot=Snapshot(charter=charter)))
    hand.value.holds_version = holds

    assert release_told(hand, FOUNDING.chain_id) == release


def test_a_server_that_lost_its_disk_still_holds_the_version() -> None:
    """It does not know the chain's version yet. A new chain is not held back."""
    hand = Hand(SERVER, memoryless=True)
    hand.value.holds_version = True

    assert release_told(hand, FOUNDING.chain_id) == 2
    assert release_told(hand, "") == RELEASE


def test_an_old_report_does_not_count() -> None:
    """That server may have been downgraded since."""
    hand = member()
    report(hand, B=RELEASE, C=2)

    hand.timeout(Timer.UPGRADE)
    report(hand, C=RELEASE)

    assert hand.value.paxos.wish is None


def test_an_expected_member_holds_the_upgrade_back() -> None:
    """Its release is not known."""
    hand = member(replace(SECOND, members=(*SECOND.members, Member(uid="D"))))

    report(hand, B=RELEASE, C=RELEASE)

    assert hand.value.paxos.wish is None


@pytest.mark.parametrize(
    "release, version, quota_mib", [(2, 2, 0), (3, 3, 2048), (4, 4, 2048), (RELEASE, RELEASE, 2048)]
)
def test_a_new_chain_has_the_rules_that_all_founders_know(
    release: int, version: int, quota_mib: int
) -> None:
    """So servers of two releases can found one."""
    hand = Hand(SERVER, memoryless=True)
    hand.start()
    hand.timeout(Timer.GRACE)

    report(hand, None, B=RELEASE, C=release)

    rules = hand.value.paxos.wish.rules
    assert (rules.machine_version, rules.quota_mib) == (version, quota_mib)


def test_a_quota_cannot_be_set_before_the_upgrade() -> None:
    """The refusal is word for word that of the second release, because sessions remember it."""
    known = "sessions_max, machine_version, promise_size, accept_size"

    assert amend(SECOND, 5, ("MULTIPAXOS", "RULES", "SET", "0", "quota_mib", "1")) == (
        SECOND,
        Failure(f"ERR there is no rule quota_mib: these are {known}"),
    )


def test_a_machine_of_a_user_never_switches_by_itself() -> None:
    """A release says nothing of the versions that the other members' programs have."""
    rules = Rules(sessions_max=9, quota_mib=1)
    state = stored(instance=7, snapshot=Snapshot(value=0, charter=replace(CHARTER, rules=rules)))
    hand = Hand(UPGRADING, state=state, machine=Pipelined(GuardedMachine(CounterByTen())))
    hand.start()

    report(hand, B=RELEASE, C=RELEASE)

    assert (hand.value.machine.version, hand.value.paxos.wish) == (1, None)
