"""``join`` in production: readiness probes, packaging, shutdown, and failing disks and networks."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
from tests.live.join_harness import SECRET, Host, machine, poll_until
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM, PROGRAM_PREAMBLE, single_peer_list

from multipaxos.joining.directory import ByteLocks

__all__ = ["machine"]

pytestmark = pytest.mark.live

READY_COMMAND = ("-m", "multipaxos", "ready", "--timeout", "20")
UNSHARE = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
NAMESPACE_PREAMBLE = f"""
import subprocess

def sh(command):
    subprocess.run(command, shell=True, check=True)

def start(name, before="", inside=(), **variables):
    "Start a replica that logs to the file *name*, after the shell commands *before*."
    named = {{f"MULTIPAXOS_{{key.upper()}}": it for key, it in variables.items()}}
    words = ["unshare", "--mount", *inside, "sh", "-ec", before + '\\nexec "$0" -c "$1"']
    log = open(name, "w")
    return subprocess.Popen(
        [*words, sys.executable, {COUNT_STARTS_PROGRAM!r}], \
env=os.environ | named, stdout=log, stderr=log
    )

def wait_for(name, text):
    print("waiting for", name, text)
    while not (os.path.exists(name) and text in open(name).read()):
        time.sleep(0.1)

sh("ip link set lo up; echo 'hosts: files' >nss; mount --bind nss /etc/nsswitch.conf")
"""


def run_in_linux_namespaces(machine: Host, program, **variables):
    """Run *program* in new mount, network and PID namespaces, and return its output."""
    if not (shutil.which("unshare") and shutil.which("ip")) or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("it needs root, unshare and ip")
    exec_program = "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])"
    command = [*UNSHARE, sys.executable, "-c", PROGRAM_PREAMBLE + NAMESPACE_PREAMBLE + program]
    return machine.start("-c", exec_program, *command, secret=SECRET, **variables).finish()


def test_the_ready_command_fails_until_bootstrap_and_while_a_voter_is_down(machine):
    addresses = [f"127.0.0.1:{machine.free_port()}" for _ in range(3)]
    shared_variables = {"peers": "\n".join(addresses), "secret": SECRET}
    local_variables, *others = (
        {**shared_variables, "me": address, "state_dir": f"data-{n}"}
        for n, address in enumerate(addresses)
    )

    def probe_readiness():
        probe = machine.start(*READY_COMMAND, **local_variables)
        return f"{probe.process.wait()} {probe.printed}"

    first = machine.start("-c", COUNT_STARTS_PROGRAM, **local_variables)
    # "Founded" means bootstrapped.
    poll_until(
        lambda: probe_readiness().startswith("1 Not ready: no server of a founded cluster answers")
    )
    for program in [machine.start("-c", COUNT_STARTS_PROGRAM, **variables) for variables in others]:
        program.wait_for("count:")
    poll_until(lambda: probe_readiness().startswith("0 Ready"))
    first.kill()
    machine.kill_server("data-0")
    assert probe_readiness().startswith("1 Not ready: this replica's server")
    shutil.rmtree(machine.folder / "data-0")
    machine.start("-c", COUNT_STARTS_PROGRAM, **local_variables)

    assert "has caught up" in poll_until(
        lambda: (output := probe_readiness()).startswith("0") and output
    )


@pytest.mark.release
def test_only_a_process_that_has_never_reached_its_cluster_is_told_to_wait_longer(machine):
    addresses = [f"127.0.0.1:{machine.free_port()}" for _ in range(2)]
    shared_variables = {"peers": " ".join(addresses), "secret": SECRET}
    local_variables, other = (
        {**shared_variables, "me": address, "state_dir": f"data-{n}"}
        for n, address in enumerate(addresses)
    )
    reader_program = PROGRAM_PREAMBLE + (
        "store = join(timeout_seconds=1)\n"
        "while True: print('read', until_it_works(lambda: store.get('key'))); time.sleep(0.1)"
    )
    advice = "a long timeout_seconds"

    first = machine.start("-c", reader_program, **local_variables)
    first.wait_for(advice)
    second = machine.start("-c", COUNT_STARTS_PROGRAM, **other)
    first.wait_for("read None")
    second.kill()
    machine.kill_server("data-1")
    first.wait_for("error:", first.printed.count("error:") + 2)

    assert advice not in first.printed.partition("read None")[2]
    machine.start("-c", reader_program, **local_variables).wait_for(advice)


def test_a_voter_serves_metrics_and_reads_without_a_link_or_a_lease(machine):
    address = f"127.0.0.1:{machine.free_port()}"
    program = f"""
store = join(metrics={address!r}, timeout_seconds=100)
while not ((lease := store.status()["lease"]) and lease["seconds_left"] > 10):
    time.sleep(0.1)
print("links:", len({{store.execute("GET", "key").link for _ in range(20)}}), ".")
signal.pause()
"""
    settings = "lease_reads=false lease_seconds=200"
    process = machine.start(
        "-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine), settings=settings
    )

    process.wait_for(" .\n")

    assert "links: 1 ." in process.printed
    for path, text in (("metrics", b"multipaxos_ready 1"), ("readyz", b"")):
        with build_opener(ProxyHandler({})).open(f"http://{address}/{path}") as page:
            assert text in page.read()


def test_the_server_starts_if_the_package_is_found_only_through_sys_path(machine):
    """The application's own modules, here ``twisted.py``, must not shadow the server's."""
    subprocess.run(
        [sys.executable, "-m", "venv", "--without-pip", machine.folder / "bare"], check=True
    )
    (machine.folder / "twisted.py").write_text("raise SystemExit('the wrong module')")
    program = f"""
import sys
sys.path += {sys.path!r}
from multipaxos import join
print("count:", join(timeout_seconds=100).call("INCR", "count"))
"""
    (machine.folder / "app.py").write_text(program)
    exec_program = "import os; os.execv('bare/bin/python', ['bare/bin/python', 'app.py'])"

    process = machine.start("-c", exec_program, peers=single_peer_list(machine), PYTHONPATH="")
    process.wait_for("count: 1")


def test_os_wait_in_the_application_does_not_wait_for_the_server(machine):
    program = """
store = join(timeout_seconds=100)
store.set("key", "value")
try:
    while True:
        os.wait()
except ChildProcessError:
    print(store.get("key"))
"""
    process = machine.start("-c", PROGRAM_PREAMBLE + program, peers=single_peer_list(machine))
    assert process.finish() == "value\n"


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("is_used", [False, True])
def test_a_deleted_state_is_saved_again_only_while_a_program_uses_it(machine, is_used):
    """Deleting the directory after the application has stopped must give a fresh start."""
    peers = single_peer_list(machine)
    directory = machine.folder / ".multipaxos"
    first = machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers)
    first.wait_for("count: 1")
    # File locks in the directory show whether its server is running.
    (locks := ByteLocks(directory)).open()
    if not is_used:
        first.kill()

    shutil.rmtree(directory, ignore_errors=True)
    poll_until(lambda: not locks.has_server())
    os.close(locks.descriptor)

    # A server that loses its state file writes its state from memory to NAME.rescued.
    assert bool([*directory.glob("*.rescued")]) == is_used
    if not is_used:
        machine.start("-c", COUNT_STARTS_PROGRAM, peers=peers).wait_for("count: 1")


@pytest.mark.release
def test_a_replica_with_a_full_or_read_only_disk_continues_as_a_client(machine):
    program = """
def voter(number):
    return start(f"log-{number}", me=f"127.0.0.1:{number}", state_dir=f"disk-{number}/data")

def ready():
    own = {"MULTIPAXOS_ME": "127.0.0.1:3", "MULTIPAXOS_STATE_DIR": "disk-3/data"}
    return not subprocess.call([sys.executable, "-m", "multipaxos", "ready"], env=os.environ | own)

sh("mkdir disk-3 fixed; mount -t tmpfs -o size=40m disk disk-3; mount -t tmpfs -o ro disk fixed")
*_, third = map(voter, (1, 2, 3))
while not ready():
    pass
third.kill()
third.wait()
os.kill(int(open(*glob.glob("disk-3/data/ip-*.lock")).read().split()[0]), signal.SIGKILL)
sh("! cat /dev/zero >disk-3/filler")
voter(3)
wait_for("log-3", "count:")
wait_for("log-3", "this replica runs no server: cannot write in")
assert not ready()
os.remove("disk-3/filler")
while not ready():
    pass

no_tmp = 'for it in /tmp /var/tmp "${TMPDIR:-/tmp}"; do mount --rbind $it $it; '
no_tmp += "mount -o remount,bind,ro $it; done; cd fixed"
start("client", no_tmp, me="extra", state_dir="data")
start("voter", no_tmp, me="127.0.0.1:3", state_dir="data")
wait_for("client", "this replica is only a client")
wait_for("voter", "Read-only file system")
for name in ("client", "voter"):
    wait_for(name, "count:")
"""
    printed = run_in_linux_namespaces(machine, program, peers="127.0.0.1:1 127.0.0.1:2 127.0.0.1:3")

    assert "disk-3/data: No space left on device." in printed


def test_a_server_starts_once_its_disk_is_writable(machine):
    program = """
sh("mkdir disk; mount -t tmpfs -o ro disk disk")
store = join(directory="disk/data", timeout_seconds=1)
said = ""
while "Read-only file system" not in said:
    try:
        store.get("key")
    except ClientError as error:
        said = str(error)
sh("mount -o remount,rw disk")
print("written:", until_it_works(lambda: store.set("key", "value")))
"""
    assert "written: True" in run_in_linux_namespaces(machine, program, peers="127.0.0.1")


@pytest.mark.release
def test_a_client_fails_over_while_dns_is_down(machine):
    """The client has never connected to the server that it fails over to."""
    # ``stale_get`` reads one server's local state, and reports which server answered.
    program = """
from multipaxos.client.discovery.dns_cache import cached_host

sh("echo 127.0.0.1 a b c >hosts; mount --bind hosts /etc/hosts")
voters = {it: start(it, me=it, state_dir=f"data-{it}") for it in ("a:1", "b:2", "c:3")}
for name in voters:
    wait_for(name, "count:")
store = join(me="extra", directory="data", timeout_seconds=100)
used = store.stale_get("key").server
for name in "abc":
    cached_host(name)._lookup.result()
sh(": >hosts")
voters[used].kill()
os.kill(int(open(*glob.glob(f"data-{used}/?-*.lock")).read().split()[0]), signal.SIGKILL)
print("written:", store.set("key", "value"))
"""
    printed = run_in_linux_namespaces(machine, program, peers="a:1 b:2 c:3", new_cluster="always")
    assert "written: True" in printed


@pytest.mark.release
def test_only_the_first_start_beyond_loopback_needs_a_permission(machine):
    """A restore, a lost volume, a recovery and an added voter all start on empty directories."""
    program = """
import datetime, shutil

voters = {}

def up(names, log, **variables):
    for it in names:
        me = f"{it}:{'abc'.index(it) + 1}"
        voters[it] = start(f"{log}-{it}", me=me, state_dir=it, **variables)

def destroy(names):
    for it in names:
        # A replica counts through the other servers before its own has started.
        while not glob.glob(f"{it}/?-*.state"):
            time.sleep(0.1)
        voters[it].kill()
        voters[it].wait()
        os.kill(int(open(*glob.glob(f"{it}/?-*.lock")).read().split()[0]), signal.SIGKILL)
        shutil.rmtree(it)

def command(line):
    variables = "MULTIPAXOS_ME=a:1 MULTIPAXOS_STATE_DIR=a"
    return not subprocess.call(f"{variables} {sys.executable} -m multipaxos {line}", shell=True)

def await_counts(names, log):
    for it in names:
        wait_for(f"{log}-{it}", "count:")
    while not command("ready"):
        pass

sh("echo 127.0.0.1 a b c >hosts; mount --bind hosts /etc/hosts")
up("abc", "unasked")
start("client", me="extra", state_dir="extra")
wait_for("unasked-a", "error: this replica's server, a-")
for log in ("unasked-a", "client"):
    wait_for(log, "To found a new cluster, set MULTIPAXOS_NEW_CLUSTER=")
assert not command("ready")
for voter in voters.values():
    voter.kill()
up("abc", "asked", new_cluster=str(datetime.date.today()))
await_counts("abc", "asked")
wait_for("client", "count:")
uids = {it: glob.glob("?-*.lock", root_dir=it)[0].removesuffix(".lock") for it in "abc"}
assert command("backup monday")

destroy("abc")
assert command(f"restore monday {uids['a']}")
up("abc", "restored")
await_counts("abc", "restored")

destroy("c")
up("c", "rejoined")
await_counts("c", "rejoined")

destroy("bc")
while not command("recover --accept-loss"):
    pass
up("b", "added")
while not command(f"members add {uids['b']}"):
    pass
await_counts("b", "added")
"""
    printed = run_in_linux_namespaces(machine, program, peers="a:1 b:2 c:3")

    assert "Not ready: a voter does not take part: no voter has any data" in printed
    assert "count:" not in (machine.folder / "unasked-a").read_text()
    assert "count: 9" in (machine.folder / "added-b").read_text()


@pytest.mark.release
def test_an_ipv6_cluster_forms_despite_127_0_1_1_in_etc_hosts(machine):
    """Replica a can resolve its peer's name only after its own server has started."""
    program = """
sh("ip address add fd09::1/64 dev lo nodad")
sh("echo 127.0.1.1 a >hosts-a; (echo 127.0.1.1 b; echo fd09::1 a) >hosts-b")
for me in ("a:1", "b:2"):
    start(me, f"mount --bind hosts-{me[0]} /etc/hosts", me=me, state_dir=me[0])
wait_for("a/replica", "a:1")
sh("echo fd09::1 b >>hosts-a")
wait_for("a:1", "count:")
wait_for("b:2", "count:")
print("formed")
"""
    assert "formed" in run_in_linux_namespaces(
        machine, program, peers="a:1 b:2", new_cluster="always"
    )


@pytest.mark.release
def test_a_voter_says_that_another_container_runs_its_server(machine):
    program = """
sh("echo 127.0.0.1 app-0 >hosts; mount --bind hosts /etc/hosts")
one_off = start("one-off", "ip link set lo up", ["--net", "--pid", "--fork", "--kill-child"])
wait_for("one-off", "count: 1")
start("voter")
wait_for("voter", "error: this replica's server runs in another container")
one_off.kill()
wait_for("voter", "count:")
"""
    run_in_linux_namespaces(machine, program, peers="app-0", state_dir="data", new_cluster="always")

    lines = (machine.folder / "voter").read_text().splitlines()
    assert any(line.startswith("this replica's server runs in another") for line in lines)


def test_a_directory_of_release_0_10_opens(machine):
    """Release 0.10 left the counter at 41. The archive lacks the log file and derived keys."""
    archive = Path(__file__).parents[1] / "states/bd81fc46-joined.tar.xz"
    program = f"""
import shutil
shutil.unpack_archive({str(archive)!r}, "data")
print("count:", join(timeout_seconds=100).call("INCR", "starts"))
"""
    assert "count: 42" in run_in_linux_namespaces(
        machine, program, peers="localhost", state_dir="data"
    )
