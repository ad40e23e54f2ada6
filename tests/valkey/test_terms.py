"""Tests what Valkey's clients see during failovers: no lost write, and no stale read."""

from collections.abc import Callable
from contextlib import closing

import pytest
from tests.valkey.simulation import LOG_KEY_NAMES, TIMEOUT_SECONDS, KeeperSimulation
from tools.valkey_storm.odd_keeper import BUGS

from multipaxos.valkey.primary import BATCH_CLIENTS_MIN, BATCH_WAIT_SECONDS, UNLOGGED_BYTES_MAX
from multipaxos.valkey.stored_format import CHUNK_BYTES

LONG_VALUE = "x" * 5 * CHUNK_BYTES


def test_reply_waits_for_the_log(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    primary.cluster_client.is_partitioned = True

    write = primary.send_request(a=1)
    read = primary.send_request()
    simulation.run(10)
    assert (write, read) == ([], [])
    primary.cluster_client.is_partitioned = False
    simulation.run_until(lambda: read)

    assert write == read == [simulation.data_after_replacing_all_hosts()] == [{"a": "1"}]


def test_concurrent_writes_share_an_append_and_a_single_write_still_completes(
    simulation: KeeperSimulation,
) -> None:
    """After replying to many clients, the primary briefly waits to batch their next writes."""
    primary = simulation.start_host()
    pending_replies = [primary.send_request(a=number) for number in range(BATCH_CLIENTS_MIN)]
    simulation.run_until(lambda: all(pending_replies))
    before, pending_replies = simulation.log_head.pieces.end, []

    for number in range(BATCH_CLIENTS_MIN):
        pending_replies.append(primary.send_request(b=number))
        simulation.run(BATCH_WAIT_SECONDS / BATCH_CLIENTS_MIN / 2)
    simulation.run_until(lambda: all(pending_replies))

    assert simulation.log_head.pieces.end == before + 1
    assert simulation.write(primary, a=0, b=0) == {"a": "0", "b": "0"}


def test_standby_takes_over_within_three_seconds(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    simulation.write(primary, a=1)

    simulation.kill(primary)

    assert simulation.run_until(lambda: standby.is_primary) < 3
    assert simulation.write(standby) == {"a": "1"}


def test_planned_stop_hands_over_at_once(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()

    primary.task.cancel()
    simulation.hosts.remove(primary)

    assert simulation.run_until(lambda: standby.is_primary) < 0.2


@pytest.mark.parametrize("values", [{}, {"b": "late"}], ids=["read", "write"])
def test_replaced_primary_answers_nothing(
    simulation: KeeperSimulation, values: dict[str, str]
) -> None:
    old = simulation.start_host()
    new = simulation.start_host()
    old.cluster_client.is_partitioned = True
    simulation.run_until(lambda: new.is_primary)
    simulation.write(new, a=1)

    replies = old.send_request(**values)
    old.cluster_client.is_partitioned = False
    simulation.run(10)

    assert replies == []
    assert (old.is_primary, old.valkey.keys) == (False, {"a": "1"})


def test_partly_logged_transaction_is_discarded(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    primary.send_request(a=1, long=LONG_VALUE, b=1)
    simulation.run_until(lambda: len(simulation.log_head.pieces.incomplete) == 3)

    simulation.kill(primary)
    simulation.run_until(lambda: standby.is_primary)

    assert (
        simulation.write(standby, c=1) == simulation.data_after_replacing_all_hosts() == {"c": "1"}
    )
    assert max(map(len, simulation.keys.values())) < CHUNK_BYTES


def test_outage_of_the_cluster_deposes_nobody(simulation: KeeperSimulation) -> None:
    """A standby does not count the time in which it gets no answer itself."""
    primary = simulation.start_host()
    standby = simulation.start_host()
    term = simulation.log_head.term

    primary.cluster_client.is_partitioned = standby.cluster_client.is_partitioned = True
    simulation.run(1.9)
    standby.cluster_client.is_partitioned = False
    simulation.run(0.3)
    primary.cluster_client.is_partitioned = False
    simulation.run(10)

    assert simulation.log_head.term == term


def test_long_script_deposes_nobody(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    simulation.start_host()  # A standby.
    primary.valkey.is_busy = True

    replies = primary.send_request()
    simulation.run(20)
    assert replies == []
    primary.valkey.is_busy = False

    assert simulation.run_until(lambda: replies) < 1


def test_standby_that_lags_does_not_take_over(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    standby.valkey.is_busy = True

    simulation.kill(primary)
    simulation.run(10)

    assert not standby.is_primary
    assert standby.keeper.why_not_ready() == "there is no primary"


def test_primary_that_cannot_reach_the_cluster_steps_down(simulation: KeeperSimulation) -> None:
    """Stepping down closes the connections, so that clients try another address."""
    primary = simulation.start_host()

    primary.cluster_client.is_partitioned = True

    assert simulation.run_until(lambda: not primary.is_primary) == pytest.approx(
        TIMEOUT_SECONDS, abs=1
    )
    assert str(primary.keeper.why_not_ready()).startswith("it cannot use the cluster")


def test_write_without_a_reply_is_logged(simulation: KeeperSimulation) -> None:
    """Valkey makes such a write when a key expires."""
    primary = simulation.start_host()

    primary.valkey.write(a=1)
    simulation.run(1)

    assert simulation.data_after_replacing_all_hosts() == {"a": "1"}


def test_clients_wait_while_the_log_lags(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    resumed = []
    gate = primary.port.gate

    primary.valkey.write(a="x" * 2 * UNLOGGED_BYTES_MAX)
    simulation.run_until(lambda: gate.is_congested)
    gate.when_uncongested(lambda: resumed.append(len(gate.stream)))
    simulation.run_until(lambda: resumed)

    assert resumed == [0]


@pytest.mark.parametrize("lag", ["none", "until the log has grown again"])
def test_restore_rolls_back_all_keepers(simulation: KeeperSimulation, lag: str) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    simulation.write(primary, a=1)
    backup = dict(simulation.keys)
    simulation.write(primary, b=1)
    simulation.run(1)
    standby.cluster_client.is_partitioned = lag != "none"

    simulation.keys, simulation.chain = backup, "restored"
    stale = primary.send_request()
    simulation.run(5)
    (successor,) = (host for host in simulation.hosts if host.is_primary)
    for number in range(3):
        simulation.write(successor, c=number)
    standby.cluster_client.is_partitioned = False
    simulation.run(10)

    assert stale == []
    assert primary.valkey.keys == standby.valkey.keys == {"a": "1", "c": "2"}


def test_missing_key_is_reported(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    simulation.write(primary, a=1)
    del simulation.keys[LOG_KEY_NAMES.log_chunk(simulation.log_head.pieces.end - 1)]

    with pytest.raises(AssertionError, match="the log that it needs next is gone"):
        simulation.data_after_replacing_all_hosts()


def violations_in_random_run(seed: int) -> list[str]:
    """Increment and read a counter at every self-declared primary, under random faults."""
    with closing(KeeperSimulation(seed)) as simulation:
        rng = simulation.rng
        requests = []
        highest_seen = 0
        simulation.uses_lease = seed % 2 == 1
        for _ in range(3):
            simulation.start_host().cluster_client.unknown_outcome_probability = 0.1
        for _ in range(120):
            host = rng.choice(simulation.hosts)
            if rng.random() < 0.15:
                host.cluster_client.is_partitioned = not host.cluster_client.is_partitioned
            for host in simulation.hosts:
                if host.is_primary and rng.random() < 0.5:
                    number = int(host.valkey.keys.get("n", 0))
                    is_write = rng.random() < 0.2
                    replies = host.send_request(n=number + 1) if is_write else host.send_request()
                    requests.append((highest_seen + is_write, replies))
            simulation.run(rng.choice([0.001, 0.02, 1]))
            highest_seen = max(
                (int(reply.get("n", 0)) for _, received in requests for reply in received),
                default=0,
            )
        # Keepers try to recover if their log was deleted from the cluster.
        recovery_problems = [
            host.keeper.recovery.problem
            for host in simulation.hosts
            if host.keeper.recovery.problem
        ]
        return (
            recovery_problems
            or _violations(requests)
            or _violations([(highest_seen, [simulation.data_after_replacing_all_hosts()])])
        )


def _violations(requests: list[tuple[int, list[dict[str, str]]]]) -> list[str]:
    violations = []
    for expected_min, replies in requests:
        for reply in replies:
            number = int(reply.get("n", 0))
            if number < expected_min:
                violations.append(f"{number} after {expected_min}")
    return violations


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_random_runs_lose_nothing(seed: int) -> None:
    assert violations_in_random_run(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("inject_bug", BUGS.values(), ids=BUGS)
def test_random_runs_find_an_injected_bug(
    inject_bug: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    inject_bug(monkeypatch.setattr)

    assert any(map(violations_in_random_run, range(20)))
