"""What clients see while primaries change: the safety argument, step by step."""

from collections.abc import Callable
from contextlib import closing

import pytest
from tests.valkey.world import KEYS, TIMEOUT_SECONDS, World
from tools.valkey_storm.odd_keeper import BUGS

from multipaxos.valkey.primary import CROWD, GATHER_SECONDS, UNLOGGED_BYTES_MAX
from multipaxos.valkey.records import CHUNK_BYTES

LONG = "x" * 5 * CHUNK_BYTES


def test_reply_waits_for_the_log(world: World) -> None:
    """While the cluster does not answer, nor does a write, or a read that shows it."""
    primary = world.start()
    primary.route.is_cut = True

    write, read = primary.ask(a=1), primary.ask()
    world.run(10)
    assert (write, read) == ([], [])
    primary.route.is_cut = False
    world.run_until(lambda: read)

    assert write == read == [world.load_anew()] == [{"a": "1"}]


def test_a_crowd_shares_an_append_and_a_lone_client_still_gets_on(world: World) -> None:
    """After a crowd was answered, the next append waits for it, but only for a moment."""
    primary = world.start()
    crowd = [primary.ask(a=number) for number in range(CROWD)]
    world.run_until(lambda: all(crowd))
    before, crowd = world.head.pieces.end, []

    for number in range(CROWD):
        crowd.append(primary.ask(b=number))
        world.run(GATHER_SECONDS / CROWD / 2)
    world.run_until(lambda: all(crowd))

    assert world.head.pieces.end == before + 1
    assert world.write(primary, a=0, b=0) == {"a": "0", "b": "0"}


def test_standby_takes_over_within_three_seconds(world: World) -> None:
    """It has every acknowledged write."""
    primary, standby = world.start(), world.start()
    world.write(primary, a=1)

    world.kill(primary)

    assert world.run_until(lambda: standby.is_primary) < 3
    assert world.write(standby) == {"a": "1"}


def test_planned_stop_hands_over_at_once(world: World) -> None:
    """The standby does not wait for the silence."""
    primary, standby = world.start(), world.start()

    primary.task.cancel()
    world.hosts.remove(primary)

    assert world.run_until(lambda: standby.is_primary) < 0.2


@pytest.mark.parametrize("values", [{}, {"b": "late"}], ids=["read", "write"])
def test_replaced_primary_answers_nothing(world: World, values: dict[str, str]) -> None:
    """It expects silence. The old primary throws its Valkey away, and becomes a standby."""
    old, new = world.start(), world.start()
    old.route.is_cut = True
    world.run_until(lambda: new.is_primary)
    world.write(new, a=1)

    replies = old.ask(**values)
    old.route.is_cut = False
    world.run(10)

    assert replies == []
    assert (old.is_primary, old.valkey.keys) == (False, {"a": "1"})


def test_transaction_that_is_half_logged_does_not_count(world: World) -> None:
    """The next primary has none of it, and deletes its pieces."""
    primary, standby = world.start(), world.start()
    primary.ask(a=1, long=LONG, b=1)
    world.run_until(lambda: len(world.head.pieces.incomplete) == 3)

    world.kill(primary)
    world.run_until(lambda: standby.is_primary)

    assert world.write(standby, c=1) == world.load_anew() == {"c": "1"}
    assert max(map(len, world.keys.values())) < CHUNK_BYTES


def test_outage_of_the_cluster_deposes_nobody(world: World) -> None:
    """A standby does not count the time in which it gets no answer itself."""
    primary, standby = world.start(), world.start()
    term = world.head.term

    primary.route.is_cut = standby.route.is_cut = True
    world.run(1.9)
    standby.route.is_cut = False
    world.run(0.3)
    primary.route.is_cut = False
    world.run(10)

    assert world.head.term == term


def test_long_script_deposes_nobody(world: World) -> None:
    """Its messages wait for its end, while the primary shows that it lives."""
    primary, _ = world.start(), world.start()
    primary.valkey.is_busy = True

    message = primary.ask()
    world.run(20)
    assert message == []
    primary.valkey.is_busy = False

    assert world.run_until(lambda: message) < 1


def test_standby_that_lags_does_not_take_over(world: World) -> None:
    """It first applies the whole log."""
    primary, standby = world.start(), world.start()
    standby.valkey.is_busy = True

    world.kill(primary)
    world.run(10)

    assert not standby.is_primary
    assert standby.keeper.why_not_ready() == "there is no primary"


def test_primary_without_a_cluster_gives_up(world: World) -> None:
    """After the timeout it ends its connections, so that clients try another address."""
    primary = world.start()

    primary.route.is_cut = True

    assert world.run_until(lambda: not primary.is_primary) == pytest.approx(TIMEOUT_SECONDS, abs=1)
    assert str(primary.keeper.why_not_ready()).startswith("it cannot use the cluster")


def test_write_without_a_reply_is_logged(world: World) -> None:
    """As when a key expires."""
    primary = world.start()

    primary.valkey.write(a=1)
    world.run(1)

    assert world.load_anew() == {"a": "1"}


def test_clients_wait_while_the_log_lags(world: World) -> None:
    """They are read again when it has caught up."""
    primary, resumed = world.start(), []
    gate = primary.port.gate

    primary.valkey.write(a="x" * 2 * UNLOGGED_BYTES_MAX)
    world.run_until(lambda: gate.is_congested)
    gate.when_clear(lambda: resumed.append(len(gate.stream)))
    world.run_until(lambda: resumed)

    assert resumed == [0]


@pytest.mark.parametrize("lag", ["none", "until the log has grown again"])
def test_restore_makes_all_keepers_go_back(world: World, lag: str) -> None:
    """No Valkey keeps a write that the restored log lacks."""
    primary, standby = world.start(), world.start()
    world.write(primary, a=1)
    backup = dict(world.keys)
    world.write(primary, b=1)
    world.run(1)
    standby.route.is_cut = lag != "none"

    world.keys, world.chain = backup, "restored"
    stale = primary.ask()
    world.run(5)
    (heir,) = (host for host in world.hosts if host.is_primary)
    for number in range(3):
        world.write(heir, c=number)
    standby.route.is_cut = False
    world.run(10)

    assert stale == []
    assert primary.valkey.keys == standby.valkey.keys == {"a": "1", "c": "2"}


def test_missing_key_is_reported(world: World) -> None:
    """A keeper does not serve what is left of a damaged log."""
    primary = world.start()
    world.write(primary, a=1)
    del world.keys[KEYS.piece(world.head.pieces.end - 1)]

    with pytest.raises(AssertionError, match="the log that it needs next is gone"):
        world.load_anew()


def violations_in_random_run(seed: int) -> list[str]:
    """Count at whoever believes to be the primary, under cuts, kills and unknown outcomes."""
    with closing(World(seed)) as world:
        chance, requests, seen = world.chance, [], 0
        world.uses_lease = seed % 2 == 1
        for _ in range(3):
            world.start().route.doubt = 0.1
        for _ in range(120):
            host = chance.choice(world.hosts)
            if chance.random() < 0.15:
                host.route.is_cut = not host.route.is_cut
            for host in world.hosts:
                if host.is_primary and chance.random() < 0.5:
                    number = int(host.valkey.keys.get("n", 0))
                    is_write = chance.random() < 0.2
                    replies = host.ask(n=number + 1) if is_write else host.ask()
                    requests.append((seen + is_write, replies))
            world.run(chance.choice([0.001, 0.02, 1]))
            seen = max((int(one.get("n", 0)) for _, got in requests for one in got), default=0)
        erased = [host.keeper.rescue.trouble for host in world.hosts if host.keeper.rescue.trouble]
        return erased or _violations(requests) or _violations([(seen, [world.load_anew()])])


def _violations(requests: list[tuple[int, list[dict[str, str]]]]) -> list[str]:
    shown = ((least, int(one.get("n", 0))) for least, got in requests for one in got)
    return [f"{number} after {least}" for least, number in shown if number < least]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_random_runs_lose_nothing(seed: int) -> None:
    """No reply shows less than an earlier one, and a new host has all that was shown."""
    assert violations_in_random_run(seed) == []


@pytest.mark.slow
@pytest.mark.parametrize("plant", BUGS.values(), ids=BUGS)
def test_random_runs_find_a_planted_bug(
    plant: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each step of the safety argument is needed."""
    plant(monkeypatch.setattr)

    assert any(map(violations_in_random_run, range(20)))
