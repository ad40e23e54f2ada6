"""Tests the table, the alarms and the JSON output of ``multipaxos status``."""

from pathlib import Path
from typing import Any

import pytest
from tests.statuses import typed

from multipaxos.chain.successor_chains import SuccessorChain
from multipaxos.cli.status import format_statuses, statuses_as_json
from multipaxos.client import AuthenticationError, ClientError, NotReachableError, OtherServerError
from multipaxos.client.discovery.chain_record import ChainRecord, encode_successor
from multipaxos.health.alarms import has_quorum
from multipaxos.health.statuses import mark_obsolete_chains

SERVING: dict[str, Any] = {
    "chain": "9c61",
    "phase": "serving",
    "link": 12,
    "state": "register",
    "value": "the quick brown fox jumps over the lazy dog",
    "master": "A",
    "lease": {"kind": "respected", "seconds_left": 1.9},
    "promised": "2.A",
    "accepted": None,
}
WITHOUT_STATE: dict[str, Any] = {
    "phase": "no memory: waiting for B, C",
    "link": -1,
    "state": "register",
    "value": None,
    "master": None,
    "lease": None,
    "promised": None,
    "accepted": None,
}
DEAD = NotReachableError("127.0.0.1:7003: Connection refused")
WRONG_CLUSTER = OtherServerError(
    "127.0.0.1:7003 is server C of cluster x, the configuration says C of y"
)


def status_lines(width: int, **responses: dict[str, Any] | ClientError) -> list[str]:
    """Return the output lines for the *responses*, which are keyed by server name."""
    return [line.plain for line in format_statuses(typed(responses), width)]


def test_servers_on_different_chains_are_an_alarm() -> None:
    """Each chain may have a master, and look healthy by itself."""
    lines = status_lines(100, A={**SERVING, "chain": "07be"}, B=SERVING, C=SERVING)

    assert lines[-1] == "The servers are on different chains: 07be at A; 9c61 at B, C."


def test_an_obsolete_chain_is_reported_even_if_its_successor_is_unreachable(tmp_path: Path) -> None:
    """Either the file ``cluster.chain`` or a server of the successor reveals the recovery."""
    (tmp_path / "cluster.chain").write_text(
        encode_successor(SuccessorChain("9c61.2", "9c61", 10**15))
    )
    successor = {**SERVING, "chain": "9c61.2", "succeeds": "9c61", "link": 10**15}

    for first, config in ((DEAD, "cluster.toml"), (successor, "other.toml")):
        responses: Any = {"A": first, "B": SERVING, "C": SERVING}
        marked = statuses_as_json(
            mark_obsolete_chains(typed(responses), ChainRecord(tmp_path / config, []))
        )

        message = marked["B"]["alarms"]["MultipaxosTwoChains"]
        assert "the chain at B, C was given up" in message
        assert "as chain 9c61.2, so what is written there is lost: stop B, C" in message
        assert (f"delete {tmp_path / 'cluster.chain'}" in message) == (first is DEAD)


def test_differing_users_are_an_alarm_and_non_members_are_named() -> None:
    """Either condition may let a revoked user log in."""
    non_members = [{"uid": "C", "host": "10.0.0.3"}]
    responses = {uid: {**SERVING, "users": uid, "outsiders": non_members} for uid in "AB"}

    assert "MultipaxosUsersDiffer" in statuses_as_json(typed(responses))["A"]["alarms"]
    assert (
        status_lines(200, **responses)[-1]
        == "C is not a member, but sends messages from 10.0.0.3: stop it, or add it."
    )


def test_table_fits_80_columns() -> None:
    lines = status_lines(80, A=SERVING, B=SERVING, C=DEAD)

    assert lines[0].split()[:4] == ["server", "state", "link", "register"]
    assert [len(line) <= 80 for line in lines] == [True] * 4
    assert lines[1].endswith("A       respected 1.9 s  2.A       -")
    assert lines[3] == "C       not reachable: 127.0.0.1:7003: Connection refused"


@pytest.mark.parametrize("width", [160, 200])
def test_a_value_uses_the_available_width(width: int) -> None:
    lines = status_lines(width, A=SERVING, B={**SERVING, "value": "x" * 500})

    assert '"the quick brown fox jumps over the lazy dog"' in lines[1]
    assert len(lines[2]) == width - len("accepted") + 1


@pytest.mark.parametrize("width", [40, 60])
def test_narrow_screen_gets_paragraphs(width: int) -> None:
    lines = status_lines(width, A=SERVING, B=WITHOUT_STATE, C=WRONG_CLUSTER)

    assert all(len(line) <= width for line in lines)
    assert "   master A, lease respected 1.9 s" in lines
    assert "   promised 2.A, accepted -" in lines
    assert "B  no memory: waiting for B, C" in lines
    assert " ".join(line.strip() for line in lines).endswith(
        "C  belongs to another cluster: 127.0.0.1:7003 is server C of cluster x, the "
        "configuration says C of y"
    )


def test_the_long_phase_of_an_empty_server_is_not_truncated() -> None:
    assert "A  no memory: waiting for B, C" in status_lines(80, A=WITHOUT_STATE)


def test_a_dictionary_is_shown_as_a_key_count() -> None:
    keys = {**SERVING, "state": "dictionary", "value": "3 keys"}

    assert status_lines(80, A=keys)[0].split()[3] == "dictionary"
    assert "  12    3 keys      A" in status_lines(80, A=keys)[1]
    assert "   link 12, dictionary: 3 keys" in status_lines(40, A=keys)
    assert status_lines(80, A=keys, B=SERVING)[0].split()[3] == "value"


def test_unreachable_servers_are_listed_without_a_table() -> None:
    assert status_lines(80, A=DEAD) == ["A       not reachable: 127.0.0.1:7003: Connection refused"]


def voting_member(uid: str) -> dict[str, Any]:
    return {"uid": uid, "votes": True, "client": None}


HEALTHY_MEMBER: dict[str, Any] = {
    **SERVING,
    "members": [voting_member(uid) for uid in "ABC"],
    "rules": {"promise_size": 0, "accept_size": 0},  # 0 means a majority.
}


def test_a_healthy_cluster_has_no_alarm() -> None:
    assert len(status_lines(80, A=HEALTHY_MEMBER, B=HEALTHY_MEMBER, C=HEALTHY_MEMBER)) == 4


def test_differing_users_files_are_a_warning() -> None:
    new = {**HEALTHY_MEMBER, "users": "0a1b2c3d"}

    *_, warning = status_lines(200, A=new, B=HEALTHY_MEMBER, C=new)

    assert warning.startswith("The servers' users files differ: 0a1b2c3d at A, C; none at B.")
    assert len(status_lines(200, A=new, B=new, C=new)) == 4


def test_querying_one_server_raises_no_alarm_about_the_others() -> None:
    assert len(status_lines(80, A=HEALTHY_MEMBER)) == 2


@pytest.mark.parametrize("third_response", [DEAD, {**HEALTHY_MEMBER, "phase": "joining"}])
def test_tolerating_no_further_failure_is_an_alarm(
    third_response: dict[str, Any] | ClientError,
) -> None:
    lines = status_lines(120, A=HEALTHY_MEMBER, B=HEALTHY_MEMBER, C=third_response)

    assert lines[4:] == [
        "One more failure, and nothing can be decided: 2 of A, B, C must take part, and C does not."
    ]


@pytest.mark.parametrize(
    "others, is_enough",
    [((HEALTHY_MEMBER, DEAD), True), ((DEAD, DEAD), False), ((WITHOUT_STATE, DEAD), False)],
)
def test_only_servers_with_state_count_toward_the_quorum(
    others: tuple[Any, Any], is_enough: bool
) -> None:
    assert has_quorum(typed({"A": HEALTHY_MEMBER, "B": others[0], "C": others[1]})) is is_enough
    assert not has_quorum(typed({"A": WITHOUT_STATE, "B": WITHOUT_STATE, "C": DEAD}))


def test_a_lost_quorum_is_an_alarm() -> None:
    cut_off = {
        **HEALTHY_MEMBER,
        "alarms": {"MultipaxosServerMissing": "does not take part: it is alone"},
    }

    lines = status_lines(120, A=cut_off, B=HEALTHY_MEMBER, C=DEAD)

    assert lines[4:] == [
        "Nothing can be decided: 2 of A, B, C must take part, and A, C do not.",
        "A does not take part: it is alone.",
    ]
    assert status_lines(120, A=cut_off, B=DEAD, C=DEAD)[4].endswith("and B, C do not.")


AUTH_FAILED = AuthenticationError("the password is wrong")


def test_an_inaccessible_server_counts_toward_the_quorum_if_a_peer_reaches_it() -> None:
    """Logins fail halfway through a password change, although the cluster works."""
    connected_peer = {**HEALTHY_MEMBER, "hears": ["A", "B", "C"]}

    lines = status_lines(120, A=connected_peer, B=AUTH_FAILED, C=DEAD)

    assert lines[2:] == [
        "B       takes part (heard by A), but cannot be asked: the password is wrong",
        f"C       takes part (heard by A), but cannot be asked: {DEAD}",
    ]
    assert has_quorum(typed({"A": connected_peer, "B": AUTH_FAILED, "C": DEAD})) is True
    report = statuses_as_json(typed({"A": connected_peer, "B": AUTH_FAILED, "C": DEAD}))
    assert report["B"]["heard_by"] == ["A"]


def test_quorum_is_unknown_if_servers_refuse_login_and_no_peer_reaches_them() -> None:
    """The refusing servers may form a majority on the other side of a partition."""
    isolated = {**HEALTHY_MEMBER, "hears": ["A"]}

    lines = status_lines(120, A=isolated, B=AUTH_FAILED, C=AUTH_FAILED)

    assert lines[3:] == [
        "C       runs, but cannot be asked: the password is wrong",
        "It is unknown whether these servers take part: B, C.",
    ]
    assert has_quorum(typed({"A": isolated, "B": AUTH_FAILED, "C": AUTH_FAILED})) is None
    assert has_quorum(typed({"A": AUTH_FAILED, "B": AUTH_FAILED, "C": AUTH_FAILED})) is None


def test_releases_and_an_unfinished_upgrade_are_shown() -> None:
    old = {**HEALTHY_MEMBER, "machine_version": 4, "release": "0.4.0"}
    old["rules"] = {"machine_version": 4}
    # With "holds_version", a server keeps the cluster on the old state machine version.
    new = {**old, "machine_version": 5, "release": "0.5.0", "holds_version": True}

    wide = status_lines(120, A=new, B=old, C=old)
    narrow = status_lines(80, A=new, B=old, C=old)

    assert [line.split()[-1] for line in wide[:4]] == ["release", "0.5.0", "0.4.0", "0.4.0"]
    assert narrow[4:] == [
        "Release 0.5.0 at A; 0.4.0 at B, C.",
        "The chain is held at version 4 by A: the upgrade is not finished.",
    ]


def test_alarms_use_the_quorum_sizes_of_the_chain() -> None:
    strict = {**HEALTHY_MEMBER, "rules": {"promise_size": 3, "accept_size": 1}}

    lines = status_lines(80, A=strict, B=strict, C=DEAD)

    assert lines[4].startswith("Nothing can be decided: 3 of")
    assert len(status_lines(80, A=strict, B=strict, C=strict)) == 4


def test_json_lists_each_alarm_by_name() -> None:
    full = {**HEALTHY_MEMBER, "alarms": {"MultipaxosDiskNearlyFull": "has 0.1 GB of disk left"}}

    report = statuses_as_json(typed({"A": full, "B": HEALTHY_MEMBER, "C": DEAD}))

    assert report["A"]["alarms"].keys() == {"MultipaxosDiskNearlyFull", "MultipaxosNoSpareServer"}
    assert report["B"]["alarms"].keys() == {"MultipaxosNoSpareServer"}
    assert "alarms" not in report["C"]


@pytest.mark.parametrize("width", [40, 120])
def test_servers_with_fault_injection_are_named(width: int) -> None:
    """A cluster started for the lab, a teaching tool, must not be mistaken for a reliable one."""
    faults = {"blocked": [], "loss": 0.0, "delay_seconds": 0.0}

    lines = status_lines(
        width, A={**SERVING, "fault_layer": faults}, B={**SERVING, "fault_layer": "off"}
    )

    message = " ".join(lines)
    assert "These servers were started for the lab and may lose messages on purpose: A." in message
    assert all(len(line) <= width for line in lines)
    assert not any("for the lab" in line for line in status_lines(width, A=SERVING, C=DEAD))
