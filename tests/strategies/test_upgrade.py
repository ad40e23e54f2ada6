"""A chain switches to the newest machine version and a quota once all members support them."""

from dataclasses import replace

import pytest
from tests.chain.support import CLUSTER_CONFIG, LINK_0_WITHOUT_SETTINGS, ManualReplica, stored_state
from tests.chain.test_versions import CounterByTen

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import CURRENT_RELEASE, IAmAt, WhereAreYou
from multipaxos.composition import compose, strategy_names
from multipaxos.machines.charter import Charter, Member, Rules, apply_charter_command, quota_mib_of
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.state_machine import Failure

REPLICA_CLASS = compose(strategy_names(master=False))
VERSION_2_SETTINGS = Rules(sessions_max=9, machine_version=2)
VERSION_2_CONFIG = replace(CLUSTER_CONFIG, rules=VERSION_2_SETTINGS)
# A replica class with only the mixins that decide links and that switch versions.
UPGRADING = compose(("resolution", "upgrade"))


def member(config: Charter = VERSION_2_CONFIG) -> ManualReplica:
    """Return a started member, by default of a chain at version 2."""
    state = stored_state(instance=7, snapshot=Snapshot(charter=config))
    server = ManualReplica(UPGRADING, state=state)
    server.start()
    return server


def receive_releases(
    server: ManualReplica, founding: Founding | None = LINK_0_WITHOUT_SETTINGS, **releases: int
) -> None:
    """Let peers report their *releases*."""
    for uid, release in releases.items():
        message = IAmAt(
            asked_in=server.replica.birth,
            birth=f"birth-of-{uid}",
            newborn=founding is None,
            may_have_voted_on=0,
            founders=(),
            founding=founding,
            release=release,
        )
        server.receive(message, sender=uid, chain_id="")


def reported_release(server: ManualReplica, chain_id: str) -> int:
    """Return the release that the server reports to a peer in the chain *chain_id*."""
    position_request = WhereAreYou(birth="b", release=CURRENT_RELEASE)
    (reply,) = server.receive(position_request, sender="B", chain_id=chain_id).send
    assert isinstance(reply.message, IAmAt)
    return reply.message.release


def test_a_chain_of_the_second_release_gets_the_new_machine_and_a_quota() -> None:
    server = member()

    for _ in range(2):
        receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)
        server.decide(server.replica.paxos.wish)
    receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)

    assert server.replica.snapshot.charter == replace(
        VERSION_2_CONFIG,
        rules=replace(VERSION_2_SETTINGS, machine_version=CURRENT_RELEASE, quota_mib=2048),
        since=8,
    )
    assert server.replica.paxos.wish is None
    assert server.timeout(Timer.UPGRADE).send == ()


def test_one_older_member_holds_the_upgrade_back() -> None:
    server = member()

    receive_releases(server, B=CURRENT_RELEASE, C=10)

    assert server.replica.paxos.wish is None


def test_a_server_that_pins_the_version_proposes_no_switch() -> None:
    server = member()
    server.replica.holds_version = True

    receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)
    assert server.replica.paxos.wish is None

    server = member(
        replace(
            VERSION_2_CONFIG, rules=replace(VERSION_2_SETTINGS, machine_version=CURRENT_RELEASE)
        )
    )
    server.replica.holds_version = True
    receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)
    server.decide(server.replica.paxos.wish)
    assert quota_mib_of(server.replica.snapshot.charter) == 2048


@pytest.mark.parametrize("is_pinned, release", [(True, 3), (False, CURRENT_RELEASE)])
def test_one_server_can_pin_the_version_for_all(is_pinned: bool, release: int) -> None:
    """The server reports only the release that the chain needs, so its peers wait for it."""
    config = replace(VERSION_2_CONFIG, rules=replace(VERSION_2_SETTINGS, machine_version=3))
    server = ManualReplica(
        REPLICA_CLASS, state=stored_state(instance=7, snapshot=Snapshot(charter=config))
    )
    server.replica.holds_version = is_pinned

    assert reported_release(server, LINK_0_WITHOUT_SETTINGS.chain_id) == release


def test_a_server_that_lost_its_disk_still_pins_the_version() -> None:
    server = ManualReplica(REPLICA_CLASS, empty_disk=True)
    server.replica.holds_version = True

    assert reported_release(server, LINK_0_WITHOUT_SETTINGS.chain_id) == 1
    assert reported_release(server, "") == CURRENT_RELEASE


def test_an_old_report_does_not_count() -> None:
    """The peer may have been downgraded since its report."""
    server = member()
    receive_releases(server, B=CURRENT_RELEASE, C=2)

    server.timeout(Timer.UPGRADE)
    receive_releases(server, C=CURRENT_RELEASE)

    assert server.replica.paxos.wish is None


def test_a_pending_member_holds_the_upgrade_back() -> None:
    """The release of a member that has not joined yet is unknown."""
    server = member(replace(VERSION_2_CONFIG, members=(*VERSION_2_CONFIG.members, Member(uid="D"))))

    receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)

    assert server.replica.paxos.wish is None


@pytest.mark.parametrize("release", [CURRENT_RELEASE, CURRENT_RELEASE + 1])
def test_a_new_chain_has_a_version_that_all_initial_members_support(release: int) -> None:
    server = ManualReplica(REPLICA_CLASS, empty_disk=True)
    server.start()
    server.timeout(Timer.GRACE)  # Ends the wait for an existing cluster to make contact.

    receive_releases(server, None, B=CURRENT_RELEASE, C=release)

    rules = server.replica.paxos.wish.rules
    assert (rules.machine_version, rules.quota_mib) == (CURRENT_RELEASE, 2048)


def test_a_quota_cannot_be_set_before_the_upgrade() -> None:
    """The error must match that of release 2 exactly, because replicated sessions store it."""
    setting_names = "sessions_max, machine_version, promise_size, accept_size"

    assert apply_charter_command(
        VERSION_2_CONFIG, 5, ("MULTIPAXOS", "RULES", "SET", "0", "quota_mib", "1")
    ) == (
        VERSION_2_CONFIG,
        Failure(f"ERR there is no rule quota_mib: these are {setting_names}"),
    )


def test_a_custom_machine_never_switches_versions_automatically() -> None:
    """A peer's release does not show which versions of a custom machine it has."""
    rules = Rules(sessions_max=9, quota_mib=1)
    state = stored_state(
        instance=7, snapshot=Snapshot(value=0, charter=replace(CLUSTER_CONFIG, rules=rules))
    )
    # CounterByTen is a user-defined state machine, inside the wrappers that a server adds.
    server = ManualReplica(
        UPGRADING, state=state, machine=PipelinedMachine(GuardedMachine(CounterByTen()))
    )
    server.start()

    receive_releases(server, B=CURRENT_RELEASE, C=CURRENT_RELEASE)

    assert (server.replica.machine.version, server.replica.paxos.wish) == (1, None)
