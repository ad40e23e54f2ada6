"""A process's copies, and the table that tells it which of them are outdated."""

import os
import shutil
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.statuses import typed

from multipaxos.client import NotReachableError
from multipaxos.django.cache import copy_conditions
from multipaxos.django.cache.local_copies import Copies
from multipaxos.system import change_table, shared_memory
from multipaxos.system.change_table import FILE_NAME, ChangeTable, why_unsupported

pytestmark = pytest.mark.skipif(why_unsupported() is not None, reason="no table on this computer")


class Replica:
    """A server's table, a process's copies, and the cluster's values, on a clock of their own."""

    def __init__(self, directory, bytes_max=2**20):
        self.now = 100.0
        self.values = {}
        self.read_keys = []
        self.during_read = lambda: None
        self.server = ChangeTable.create(directory, [15])
        self.server.set_usable_until(1000)
        self.table = ChangeTable.open(directory)
        self.copies = Copies(self.fetch, bytes_max)

    def fetch(self, keys):
        self.read_keys += keys
        values = [*map(self.values.get, keys)]
        self.during_read()
        return values

    def write(self, key, value):
        self.values[key] = value
        self.server.outdate([key])

    def get(self, *keys):
        return self.copies.get_many(keys, self.table.stamps(15, keys))


@pytest.fixture
def replica(tmp_path, monkeypatch):
    replica = Replica(tmp_path)
    monkeypatch.setattr(change_table, "boot_seconds", lambda: replica.now)
    return replica


def test_only_changed_keys_are_read_again(replica):
    replica.write(b"a", b"1")
    reads = [b"a"], [b"b"], [b"a", b"missing"]
    for keys in reads:
        replica.get(*keys)
    replica.read_keys.clear()

    replica.write(b"b", b"2")

    assert [replica.get(*keys) for keys in reads] == [[b"1"], [b"2"], [b"1", None]]
    assert replica.read_keys == [b"b"]


def test_a_read_of_several_keys_sees_all_of_a_write_or_none(replica):
    replica.get(b"b")
    replica.values = {b"a": b"new", b"b": b"new"}  # This server has not heard of the write yet.
    replica.get(b"a")

    assert replica.get(b"a", b"b") == [b"new", b"new"]


def test_a_write_that_follows_a_read_in_its_link_outdates_the_copy(replica):
    replica.during_read = lambda: replica.write(b"a", b"new")

    assert (replica.get(b"a"), replica.get(b"a")) == ([None], [b"new"])


def test_the_table_gives_no_stamp_after_its_lease_or_for_another_database(replica):
    assert replica.table.stamps(14, [b"a"]) is None
    replica.now = 1000
    assert replica.table.stamps(15, [b"a"]) is None


def test_a_new_server_outdates_all_copies(replica, tmp_path):
    replica.get(b"a")

    server = ChangeTable.create(tmp_path, [15])
    replica.table = ChangeTable.open(tmp_path)
    assert replica.table.stamps(15, [b"a"]) is None
    server.set_usable_until(1000)

    replica.get(b"a")
    assert replica.read_keys == [b"a", b"a"]


def test_a_server_with_another_clock_never_writes_to_an_open_table(replica, tmp_path, monkeypatch):
    monkeypatch.setattr(shared_memory, "clock_name", lambda: "a day ahead")

    ChangeTable.create(tmp_path, [15]).set_usable_until(87_400)

    replica.now = 1000
    assert replica.table.stamps(15, [b"a"]) is None


def test_no_file_of_the_directory_is_mapped(replica, tmp_path):
    assert replica.table is not None
    assert str(tmp_path) not in Path("/proc/self/maps").read_text()


def test_a_copied_directory_does_not_lead_to_the_original_table(tmp_path):
    (tmp_path / "original").mkdir()
    ChangeTable.create(tmp_path / "original", [15])

    shutil.copytree(tmp_path / "original", tmp_path / "copy")

    assert ChangeTable.open(tmp_path / "copy") is None


def test_a_path_that_now_leads_to_another_file_is_not_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe")  # Opening it could wait for ever.
    (tmp_path / "large").write_bytes(bytes(2**20))

    for name in ("pipe", "large", "missing"):
        descriptor = os.open(tmp_path, os.O_PATH)
        (tmp_path / FILE_NAME).write_text(f"/proc/self/fd/{descriptor}/{name}")
        assert ChangeTable.open(tmp_path) is None
        os.close(descriptor)


def test_a_table_of_another_clock_is_not_opened(tmp_path, monkeypatch):
    ChangeTable.create(tmp_path, [15])
    monkeypatch.setattr(shared_memory, "clock_name", lambda: "another boot")

    assert ChangeTable.open(tmp_path) is None


@pytest.mark.parametrize("size", [None, 0, 524_328])
def test_a_missing_file_or_the_table_of_release_0_14_is_not_opened(tmp_path, size):
    if size is not None:
        (tmp_path / FILE_NAME).write_bytes(bytes(size))

    assert ChangeTable.open(tmp_path) is None


def test_the_server_renews_its_leases_only_for_a_while_after_a_read(replica):
    assert not replica.server.is_wanted
    replica.table.want()
    assert replica.server.is_wanted
    replica.now += 10
    assert not replica.server.is_wanted


@pytest.mark.parametrize("value_bytes", [1, 1000, 300_000, 2**21])
def test_the_copies_stay_within_their_memory(replica, value_bytes):
    replica.copies = Copies(lambda _: [os.urandom(value_bytes)], 2**20)
    tracemalloc.start()

    for number in range(min(6000, 2**23 // value_bytes)):
        replica.get(b"django-cache///:1:%d" % number)
    used_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert used_bytes <= 2**20
    assert used_bytes > 2**19 or value_bytes > 2**20


def test_a_child_keeps_copies_although_a_thread_of_its_parent_held_the_lock(replica, monkeypatch):
    replica.copies._lock.acquire()  # noqa: SLF001
    monkeypatch.setattr(os, "getpid", lambda: -1)

    replica.get(b"a")
    replica.get(b"a")

    assert replica.read_keys == [b"a"]


def test_a_processor_with_a_weak_memory_order_is_refused(monkeypatch):
    monkeypatch.setattr(change_table.platform, "machine", lambda: "aarch64")

    assert "this is aarch64" in why_unsupported()


def status(voters="abc", **copies):
    return {
        "members": [{"uid": uid, "votes": uid in voters} for uid in {*"ab", *voters}],
        "local_copies": {"databases": [], "problem": "", "has_table": False, **copies},
    }


SILENT = NotReachableError("no answer")
OLD = {"members": status()["members"]}


@pytest.mark.parametrize(
    "a, b, c, reason",
    [
        (status(), status(), status(), None),
        (status("ab"), status("ab"), SILENT, None),
        (status("ab"), status("ab"), OLD, None),
        (status("bc"), status("bc"), status("bc"), "this replica is no voter"),
        (status(), SILENT, OLD, "server c does not support local copies"),
        (status(), SILENT, status(), "server b does not answer"),
        (SILENT, status(), status(), "server a does not answer"),
        (status() | {"members": None}, status(), status(), "its server has not joined"),
        (status(problem="gets no lease from b"), status(), status(), "its server gets no lease"),
        (status(has_table=True), status(), status(), "this process does not share"),
    ],
)
def test_the_members_decide_why_replica_a_has_no_copies(monkeypatch, tmp_path, a, b, c, reason):
    monkeypatch.setattr(copy_conditions, "find_local_entry", lambda _: SimpleNamespace(uid="a"))
    settings = SimpleNamespace(directory=tmp_path)

    found = copy_conditions.why_no_copies(settings, typed({"a": a, "b": b, "c": c}))

    assert found is None if reason is None else found.startswith(reason)
