"""With MULTIPAXOS_LOCAL_CACHE_MIB, a process reads from its memory, but never a replaced value."""

import pytest
from tests.live.join_harness import SECRET

from multipaxos.system.change_table import why_unsupported

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(why_unsupported() is not None, reason="this computer has no local copies"),
]

HELPERS = """
import random, threading
from multipaxos.django.cache import copies as cache_copies, eviction as cache_eviction
from multipaxos.django.admin import overview
cache_copies.INQUIRY_SECONDS = 0.5
execute = cache_store.execute
requests = []

def record_request(*command, **options):
    outcome = execute(*command, **options)
    requests.append(outcome)
    return outcome

cache_store.execute = record_request

def is_copied(key):
    before = len(requests)
    cache.get(key)
    return len(requests) == before

def server_pid(name):
    (lock_file,) = glob.glob(f"{name}/*-*.lock")
    return int(open(lock_file).read().split()[0])

def is_stale_after(write):
    "Freeze this replica's server, so that it cannot report the write."
    cache.set("n", 1, None)
    if write is WRITES["add"]:
        cache.delete("n")
    wait_until(lambda: is_copied("n"))
    old = cache.get("n")
    pid = server_pid("a")
    os.kill(pid, signal.SIGSTOP)
    write()
    new = cache.get("n")
    os.kill(pid, signal.SIGCONT)
    stored = cache_store.call("GET", cache._name("n", None))
    assert (stored and int(stored)) != old, "the write has changed nothing"
    return new == old

def evict():
    from django.test import override_settings
    with override_settings(MULTIPAXOS_CACHE_MIB=1e-9):
        while cache_store.size():  # Its scan may miss the only key.
            cache_eviction.evict()

WRITES = dict(
    set=lambda: cache.set("n", 2),
    add=lambda: cache.add("n", 2),
    incr=lambda: cache.incr("n"),
    touch=lambda: cache.touch("n", 0),
    delete=lambda: cache.delete("n"),
    clear=cache.clear,
    evict=evict,
)
"""

COUNT_AND_CHECK = """
acknowledged = 0
write_links = set()

def count():
    global acknowledged
    while True:
        outcome = execute("SET", cache._name("n", None), str(acknowledged + 1))
        if hasattr(outcome, "link"):
            acknowledged += 1
            write_links.add(outcome.link)
        time.sleep(acknowledged % 3 * 0.05)

def read_until(condition):
    while not condition():
        expected = acknowledged
        assert cache.get("n", expected) >= expected, "a stale hit"
        time.sleep(0.001)

cache.delete("n")
wait_until(lambda: is_copied("n"))
threading.Thread(target=count, daemon=True).start()
"""

NO_WAIT = """
from multipaxos.speed.local_copies import LocalCopies
LocalCopies._awaited_holders = lambda *_: set()
"""
READS_TAKE_LINKS = """
from multipaxos.chain.evaluation import Evaluation
Evaluation.takes_link = lambda *_: True
# Slow disks let requests gather for the next link.
import time
from multipaxos.runtime.driver import Driver
save = Driver._timed_save
Driver._timed_save = lambda *arguments: time.sleep(0.01) or save(*arguments)
"""


class Replicas:
    """Three replicas of the guide's project, in the directories a, b and c."""

    def __init__(self, project):
        self.project = project
        project.configure("MULTIPAXOS_LOCAL_CACHE_MIB = 1")
        self.entries = {name: f"127.0.0.1:{project.machine.free_port()}" for name in "abc"}
        self.shared = {"peers": ",".join(self.entries.values()), "secret": SECRET}
        self.prelude = ""

    def patch_servers(self, source):
        """Make each server run *source* before it starts."""
        self.prelude = f"""
from multipaxos.joining.application import launch
launch.RUN_MODULE = launch.RUN_MODULE.replace("del sys", {f"exec({source!r}); del sys"!r})
"""

    def start(self, name, source, **variables):
        me = self.entries.get(name, "127.0.0.1:1")
        variables |= self.shared
        return self.project.start_script(self.prelude + source, me=me, state_dir=name, **variables)

    def start_idle(self, names, **variables):
        for name in names:
            self.start(name, "store.get('up'); time.sleep(1000)", **variables)

    def run(self, source):
        self.start_idle("bc")
        return self.start("a", HELPERS + source).finish()


@pytest.fixture
def replicas(project):
    return Replicas(project)


@pytest.mark.release
def test_no_kind_of_write_leaves_a_copy_usable(replicas):
    replicas.run("""
for name, write in WRITES.items():
    assert not is_stale_after(write), name
""")


@pytest.mark.release
def test_without_the_wait_each_kind_of_write_leaves_a_stale_copy(replicas):
    replicas.patch_servers(NO_WAIT)

    replicas.run("""
for write in WRITES.values():
    wait_until(lambda: is_stale_after(write))
""")


@pytest.mark.release
def test_a_clear_waits_for_the_copies_although_another_process_has_deleted_all_keys(replicas):
    replicas.run("""
def clear_second():
    threading.Thread(target=cache.delete, args=["n"]).start()
    wait_until(lambda: not cache.has_key("n"))
    cache.clear()

for _ in range(3):
    assert not is_stale_after(clear_second)
""")


@pytest.mark.release
def test_no_hit_is_stale_while_each_server_is_killed(replicas):
    replicas.run(f"""{COUNT_AND_CHECK}
for name in "abc":
    os.kill(server_pid(name), signal.SIGKILL)
    target = acknowledged + 20
    read_until(lambda: acknowledged >= target)
    read_until(lambda: is_copied("n"))
""")


@pytest.mark.release
def test_no_hit_is_stale_if_reads_share_their_links_with_writes(replicas):
    replicas.patch_servers(READS_TAKE_LINKS)

    replicas.run(f"""{COUNT_AND_CHECK}
from concurrent.futures import ThreadPoolExecutor
read_links = lambda: {{getattr(outcome, "link", None) for outcome in [*requests]}}

def has_shared_enough_links():
    time.sleep(random.uniform(0, 0.02))  # Otherwise the reads and the writes take turns.
    return len(write_links & read_links()) >= 10

list(ThreadPoolExecutor(8).map(read_until, [has_shared_enough_links] * 8))
read_until(lambda: is_copied("n"))
""")


def test_copies_behave_like_the_cache_and_cover_nothing_else(project):
    project.configure("MULTIPAXOS_LOCAL_CACHE_MIB = 1")

    project.run_script(f"""{HELPERS}
from multipaxos import ReplicatedDict
keys = ["list", "é \\udc80", "x" * 300, "missing"]
cache.set_many(dict.fromkeys(keys[:3], [1]))
for key in keys:
    wait_until(lambda: is_copied(key))
link = store.execute("GET", "x").link
assert not any(cache.get(f"miss-{{number}}") for number in range(50))
assert store.execute("GET", "x").link < link + 25, "a miss must not take a link"
cache.get("list").append(2)
assert cache.get_many(keys) == dict.fromkeys(keys[:3], [1])
for key in keys:
    cache.set(key, "new")
    assert cache.get(key) == "new"

cache.set("brief", 1, timeout=1)
wait_until(lambda: not cache.has_key("brief") or is_copied("brief"))
wait_until(lambda: not cache.has_key("brief"))
assert cache.get("brief") is None

wait_until(lambda: is_copied("list"))
if (child := os.fork()) == 0:
    cache.set("list", "from the child")
    os._exit(cache.get("list") != "from the child")
assert os.waitpid(child, 0)[1] == 0
assert cache.get("list") == "from the child"

os.remove(".multipaxos/changes.table")
wait_until(lambda: os.path.exists(".multipaxos/changes.table"))
cache.set("list", "in the new table")
wait_until(lambda: is_copied("list"))
assert cache.get("list") == "in the new table"

everything = ReplicatedDict(store, "", allow_overlap=True)
assert list(everything) == [] and not store.get_prefix("")
everything.clear()
assert store.status()["local_copies"]["databases"] == [15]
store.call("FLUSHALL")
assert cache.get("list") is None
wait_until(lambda: is_copied("list"))
""")


def test_without_the_setting_there_is_no_rule_and_no_file(project):
    project.run_script(f"""{HELPERS}
assert not any(is_copied("n") for _ in range(3))
assert store.keys("*copies*") == [] == glob.glob(".multipaxos/*.table")
""")


WAIT_FOR_REASON = """
logging.basicConfig()
while True:
    cache.get("n")
    print(*overview.read_overview()["alarms"], sep="\\n")
    assert store.keys("*copies*") == []
    time.sleep(0.2)
"""


def test_the_log_and_the_admin_page_say_why_there_are_no_copies(replicas):
    reason = "is no voter, and so is not told of changes"
    replicas.start_idle("abc")

    program = replicas.start("client", HELPERS + WAIT_FOR_REASON)

    program.wait_for(f"{reason}\n")  # The line in the log.
    program.wait_for(f"{reason}.\n")  # The page's sentence.
