"""The "local-copies" strategy delays the answer to a write until no outdated copy can be used."""
# ruff: noqa: SLF001 - some cases need a state that no message shows

from functools import partial

import pytest
from tests.strategies.support import master_of, message_counts, other_uids, result_of

from multipaxos.chain.effects import CopyReport
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names
from multipaxos.instruments.invariants.copies import CopyChecker
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.machines import find_machine
from multipaxos.machines.keyspace.copy_rule import copied_databases, switch_on_command
from multipaxos.machines.keyspace.databases import append_database, qualify_key
from multipaxos.speed.local_copies import (
    LEASE_SECONDS,
    RENEWAL_SECONDS,
    CopyLeaseGranted,
    FenceRaised,
    LocalCopies,
)
from multipaxos.strategies.expiry import Expiring

STRATEGIES = strategy_names(master=True, extra=["local-copies"])
KEY = qualify_key(15, "key")
AT_ONCE = 0.1
"""Longer than a few messages take, and much shorter than a lease."""


class Rig:
    """A cluster with a master, whose servers all want copies of database 15."""

    def __init__(self, uids="ABC", *, is_allowed=True, strategies=STRATEGIES, **options):
        machine = find_machine("dictionary")
        cluster = self.cluster = SimulatedCluster(
            uids, strategies=strategies, machine=machine, founded=True, audited=True, **options
        )
        self.checker = CopyChecker({uid: each.clock.peek for uid, each in cluster.servers.items()})
        self.reports: dict[str, CopyReport] = {}
        self.holders = set(uids)
        cluster.on_copy_report = self._on_report
        cluster.start()
        cluster.run_for(3)
        self.master = master_of(cluster)
        self.follower, self.other, *_ = *other_uids(cluster, self.master), None, None
        self._renew()
        if is_allowed:
            self.submit(self.master, switch_on_command(15))
        cluster.run_for(1)

    def _renew(self):
        self.cluster.time.call_later(RENEWAL_SECONDS, self._renew)
        for server in self.cluster.live():
            if server.uid in self.holders and isinstance(server.replica, LocalCopies):
                server.gate.run(partial(server.driver.run, server.replica.request_copy_leases))

    def _on_report(self, server, report):
        self.reports[server.uid] = report
        self.checker.reported(server.replica, report)

    def users_of_copies(self):
        now = {uid: server.clock.peek() for uid, server in self.cluster.servers.items()}
        return {uid for uid, report in self.reports.items() if now[uid] < report.usable_until}

    def submit(self, uid, command):
        """Return the call, once it is answered."""
        call = self.cluster.submit(uid, command)
        assert self.cluster.run_until(lambda: call.answered, limit_seconds=5)
        return call

    def write(self, uid, command=("SET", "key", "new")):
        """Change the copied key through *uid*, check the copies, and return how long it took."""
        call = self.submit(uid, append_database(command, 15))
        self.checker.answered(KEY, chain_id=call.chain.name, link=call.outcome.link)
        return call.returned_at - call.called_at

    def cut_off(self, uid):
        self.cluster.partition([uid], other_uids(self.cluster, uid))


def test_without_the_rule_nothing_is_sent_or_reported():
    rig = Rig(is_allowed=False)
    rig.cut_off(rig.other)

    assert rig.write(rig.master) < AT_ONCE
    assert rig.reports == {}
    assert not any("Copy" in kind or "Fence" in kind for kind in message_counts(rig.cluster))


@pytest.mark.parametrize("uids", ["A", "ABC", "ABCDE"])
def test_a_write_through_any_server_is_answered_at_once_and_copies_resume(uids):
    rig = Rig(uids)

    for uid in uids:
        assert rig.write(uid) < AT_ONCE
        rig.cluster.run_for(AT_ONCE)
        assert rig.users_of_copies() == set(uids)


def test_a_write_keeps_the_fast_path_open():
    rig = Rig()

    rig.write(rig.master)
    rig.cluster.run_for(AT_ONCE)

    assert all(server.replica._fast_path_id for server in rig.cluster.live())


@pytest.mark.parametrize("through", ["master", "follower"])
@pytest.mark.parametrize("fault", ["cut", "deaf", "mute", "pause", "crash"])
def test_only_the_first_write_waits_for_a_lost_holder(through, fault):
    rig = Rig()
    lost = rig.other
    others = other_uids(rig.cluster, lost)
    {
        "cut": lambda: rig.cut_off(lost),
        "deaf": lambda: rig.cluster.set_blocked((uid, lost) for uid in others),
        "mute": lambda: rig.cluster.set_blocked((lost, uid) for uid in others),
        "pause": lambda: rig.cluster.pause(lost),
        "crash": lambda: rig.cluster.crash(lost),
    }[fault]()

    first, *later = [rig.write(getattr(rig, through)) for _ in range(20)]

    assert AT_ONCE < first < LEASE_SECONDS + AT_ONCE
    assert max(later) < AT_ONCE


@pytest.mark.parametrize(
    "command",
    [
        ("SET", "lock", "mine"),
        append_database(("SET", "session", "Ada"), 14),
        append_database(("GET", "key"), 15),
    ],
)
def test_a_request_that_writes_no_copied_key_overtakes_a_waiting_answer(command):
    rig = Rig()
    rig.cut_off(rig.other)
    write = rig.cluster.submit(rig.master, append_database(("SET", "key", "new"), 15))

    rig.submit(rig.master, command)

    assert not write.answered


@pytest.mark.parametrize("database, waits", [(0, False), (15, True)])
def test_a_script_waits_only_if_its_effects_write_a_copied_key(database, waits):
    rig = Rig()
    rig.cut_off(rig.other)
    rig.cluster.submit(rig.master, append_database(("SET", "earlier", "1"), 15))
    call = rig.cluster.submit(rig.master, append_database(("SET", "key", "1"), database))
    # The simulated servers run no Lua, so the link holds what a script would have written.
    rig.cluster.servers[rig.master].replica._unanswered[call.request_id] = ("SCRIPT", "")

    rig.cluster.run_for(AT_ONCE)

    assert call.answered != waits


@pytest.mark.parametrize("command", [("DEL", "key"), ("FLUSHDB",), ("FLUSHALL",)])
def test_a_deletion_waits_too(command):
    rig = Rig()
    rig.write(rig.master)
    rig.cluster.run_for(1)
    rig.cut_off(rig.other)

    assert rig.write(rig.master, command) > AT_ONCE


def test_a_retry_that_another_server_answers_from_its_sessions_waits_too():
    rig = Rig()
    rig.cut_off(rig.other)
    call = rig.cluster.submit(rig.master, append_database(("SET", "key", "new"), 15))
    rig.cluster.run_for(AT_ONCE)

    rig.cluster.retry(call, rig.follower)
    rig.cluster.run_until(lambda: call.answered, limit_seconds=1)

    assert result_of(call) is True
    assert rig.other not in rig.users_of_copies()


@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_restarted_server_waits_for_the_leases_that_it_has_forgotten(loses_disk):
    rig = Rig("ABCDE", settings=Settings(rejoin_seconds=0.01))
    rig.cut_off(rig.other)
    rig.cluster.crash(rig.follower)
    if loses_disk:
        rig.cluster.wipe(rig.follower)
    rig.cluster.start(rig.follower)

    assert rig.write(rig.follower) >= LEASE_SECONDS


def add_server_d(rig):
    addition = ("MEMBERS", "ADD", str(rig.cluster.charter.since), "D", "d.peer:1", "d.client:1")
    rig.cluster.submit(rig.master, ("MULTIPAXOS", *addition))


@pytest.mark.parametrize("is_voter", [False, True])
def test_a_new_member_waits_for_a_holder_that_has_never_heard_of_it(is_voter):
    rig = Rig("ABCD", founders="ABC", settings=Settings(rejoin_seconds=0.05))
    rig.cut_off(rig.other)
    new = rig.cluster.servers["D"].replica

    add_server_d(rig)
    has_joined = lambda: new.founding and (new.is_member if is_voter else not new.is_outsider)  # noqa: E731
    assert rig.cluster.run_until(has_joined, limit_seconds=1)

    assert rig.other in rig.users_of_copies()
    assert rig.write("D") > AT_ONCE


def test_a_member_that_does_not_vote_waits_with_each_write():
    rig = Rig("ABCD", founders="ABC")
    rig.cluster.servers["D"].replica._request_admission = lambda *_: None
    add_server_d(rig)
    rig.cluster.run_for(3)
    rig.cut_off(rig.other)

    assert rig.other in rig.users_of_copies()
    assert rig.write("D") >= LEASE_SECONDS


def test_a_vote_for_new_members_ends_the_leases_of_a_holder_that_has_missed_it():
    """The vote may have decided the change, although nobody has learned that yet."""
    rig = Rig()
    voter = rig.cluster.servers[rig.follower].replica
    rig.cluster.set_blocked([(rig.master, rig.other), (rig.follower, rig.master)])
    holder = rig.cluster.servers[rig.other].replica
    fence = holder._reached_fence()
    rig.holders.clear()
    add_server_d(rig)
    rig.cluster.run_for(AT_ONCE)
    since = rig.cluster.time.now

    rig.cluster.servers[rig.other].driver.run(holder.request_copy_leases)
    rig.cluster.run_for(AT_ONCE)

    assert voter.instance == holder.instance == holder._reached_fence() == fence + 1
    assert message_counts(rig.cluster, server=rig.follower, since=since)["CopyLeaseGranted"] == 0


def test_a_fence_of_an_earlier_process_does_not_count_for_a_later_one():
    rig = Rig()
    holder = rig.cluster.servers[rig.other].replica
    late = holder.envelope_to(rig.master, FenceRaised(holder=holder._holder_id, fence=1000))
    rig.cluster.crash(rig.other)
    rig.cluster.start(rig.other)
    rig.cluster.run_for(2)
    rig.cluster.network.send(late)
    rig.cluster.run_for(0.03)
    rig.cut_off(rig.other)

    assert rig.other in rig.users_of_copies()
    assert rig.write(rig.master) > AT_ONCE


def test_a_slow_clock_of_the_holder_does_not_outlast_a_fast_clock_of_the_master():
    rig = Rig()
    rig.cluster.set_clock_rate(rig.master, 1.01)
    rig.cluster.set_clock_rate(rig.other, 0.99)
    master, holder = (rig.cluster.servers[uid] for uid in (rig.master, rig.other))
    rig.cluster.run_for(1)

    (lease,) = [lease for lease in master.replica._leases.values() if lease.uid == rig.other]
    sent_at = holder.clock.to_virtual_time(holder.replica._requested_at)
    used_until = holder.clock.to_virtual_time(rig.reports[rig.other].usable_until)

    assert used_until - sent_at <= LEASE_SECONDS / 1.01 + 1e-9
    assert used_until <= master.clock.to_virtual_time(lease.ends_at)


def test_nobody_uses_copies_while_a_member_lacks_the_strategy():
    plain = SimulatedCluster("A", strategies=strategy_names(master=True))

    rig = Rig(equipment={"C": ReplicaSpec(plain.replica_class, plain.settings)})

    assert rig.users_of_copies() == set()
    assert rig.cluster.servers["A"].replica.peers_without_grant() == ["C"]


def test_the_removal_of_an_expired_key_outdates_its_copies():
    rig = Rig()
    rig.write(rig.master, ("SET", "key", "brief", "PX", "1000"))
    rig.cluster.run_for(0.5)
    reports = []
    rig.cluster.on_copy_report = lambda server, report: reports.append((server.uid, report))

    rig.cluster.run_for(0.5 + AT_ONCE)

    assert {uid for uid, report in reports if report.changed_keys == [KEY]} == set("ABC")


def test_copies_end_one_lease_after_an_expiry_if_its_removal_is_late(monkeypatch):
    monkeypatch.setattr(Expiring, "_propose_key_removal", lambda *_: None)
    rig = Rig()
    rig.write(rig.master, ("SET", "key", "brief", "PX", "1000"))

    rig.cluster.run_for(1)
    assert rig.users_of_copies() == set("ABC")
    rig.cluster.run_for(LEASE_SECONDS + 0.01)
    assert rig.users_of_copies() == set()


def test_a_recovery_ends_the_copies_of_the_old_chain():
    rig = Rig()

    rig.cluster.recover(rig.follower)
    rig.cluster.run_for(LEASE_SECONDS)

    assert rig.users_of_copies() == {rig.follower}


def test_the_messages_end_when_no_process_wants_copies():
    rig = Rig()
    rig.holders.clear()
    rig.cluster.run_for(1)
    since = rig.cluster.time.now
    rig.cut_off(rig.other)

    assert rig.write(rig.master) < AT_ONCE
    kinds = message_counts(rig.cluster, since=since)
    assert not any("Copy" in kind or "Fence" in kind for kind in kinds)


def test_a_withdrawn_request_is_forgotten():
    rig = Rig()
    rig.cut_off(rig.follower)
    server = rig.cluster.servers[rig.follower]
    call = rig.cluster.submit(rig.follower, ("SET", "key", "new"))

    server.driver.run(server.replica.withdraw_update, call.request_id)

    assert server.replica._unanswered == {}


def test_a_grant_to_an_earlier_process_is_ignored():
    rig = Rig()
    rig.cut_off(rig.other)
    rig.cluster.run_for(1)
    holder = rig.cluster.servers[rig.other]
    grant = CopyLeaseGranted(holder="earlier", sent_at=holder.clock.peek())

    for uid in (rig.master, rig.follower):
        holder.driver.receive(rig.cluster.servers[uid].replica.envelope_to(rig.other, grant))

    assert rig.other not in rig.users_of_copies()


def test_a_restarted_holder_does_not_answer_for_its_earlier_process():
    """The earlier process's table may still be in use."""
    rig = Rig(settings=Settings(rejoin_seconds=0.01))
    rig.holders.discard(rig.other)
    rig.cluster.crash(rig.other)
    rig.cluster.start(rig.other)

    assert rig.write(rig.master) > AT_ONCE
    assert rig.cluster.servers[rig.other].replica.peers_without_grant() == []


def test_a_server_stops_only_after_its_waiting_answers():
    rig = Rig()
    rig.cut_off(rig.other)
    master = rig.cluster.servers[rig.master].replica
    call = rig.cluster.submit(rig.master, append_database(("SET", "key", "new"), 15))

    rig.cluster.run_for(AT_ONCE)
    assert not master.queue
    assert not master.is_ready_to_stop
    rig.cluster.run_for(LEASE_SECONDS)
    assert call.answered
    assert master.is_ready_to_stop


def test_copies_work_without_the_expiry_of_keys():
    strategies = strategy_names(master=True, without=["expiry"], extra=["local-copies"])

    assert Rig(strategies=strategies).users_of_copies() == set("ABC")


def test_a_state_without_keys_allows_no_copies():
    assert copied_databases("a single value") == frozenset()


def test_the_checker_notices_a_write_that_does_not_wait(monkeypatch):
    monkeypatch.setattr(LocalCopies, "_awaited_holders", lambda *_: set())
    rig = Rig()
    rig.cut_off(rig.other)

    with pytest.raises(InvariantViolation, match="FreshCopies"):
        rig.write(rig.master)


@pytest.mark.parametrize("seed", range(4))
def test_random_runs_use_copies_and_keep_them_fresh(seed):
    plan = RunPlan(
        seed=seed,
        master=True,
        extra=("local-copies",),
        state="dictionary",
        founded=True,
        seconds=10,
        spares=seed % 2,
    )
    run = RandomRun(plan)

    run.play()

    assert run.copies.checker.checked_count > 0
