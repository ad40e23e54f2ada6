"""``multipaxos lock`` runs a command under a lock; ``multipaxos locks`` lists the locks."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, WAIT_SECONDS_MAX
from tests.live.embedding.test_embedding import make_config
from tests.live.fork_server import sighup_disposition

from multipaxos import BlockingReplicatedValue
from multipaxos.cli import main
from multipaxos.cli.lock_supervision import watchdog
from multipaxos.instruments.cli.server_harness import wait_until, write_config
from multipaxos.recipes import Lock

pytestmark = [
    pytest.mark.live,
    pytest.mark.usefixtures("forked"),  # Subprocesses are forked from a preloaded process.
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
]

IGNORE_SIGTERM_SCRIPT = "trap '' TERM; setsid sh -c 'echo $$; exec sleep 600' & echo $$; sleep 600"
"""Prints its own process id and that of a daemon; both ignore SIGTERM."""

LockProcess = subprocess.Popen[str]
StartLockProcess = Callable[..., LockProcess]


@pytest.fixture(scope="module")
def config_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("lock") / "cluster.toml"
    write_config(path, make_config("A"), SHORT_TIMEOUT_SETTINGS)
    return path


@pytest.fixture(scope="module")
def store(config_path: Path) -> Iterator[BlockingReplicatedValue]:
    """Run a cluster of one server inside this process, and yield its key-value interface."""
    options: dict[str, Any] = {"master": True, "timeout_seconds": WAIT_SECONDS_MAX}
    with BlockingReplicatedValue(
        "A", config_path, directory=config_path.parent, **options
    ) as server:
        server.wait_until_ready()
        yield server


@pytest.fixture
def start_lock(store: BlockingReplicatedValue, config_path: Path) -> Iterator[StartLockProcess]:
    """Yield a function that runs a shell script or a file under ``multipaxos lock``."""
    assert store.is_running
    started: list[LockProcess] = []

    def wrapper(key: str, script: str | Path, *options: str, **popen_options: Any) -> LockProcess:
        job = [str(script)] if isinstance(script, Path) else ["sh", "-c", script]
        arguments = ["lock", key, "--config", str(config_path), *options, "--", *job]
        popen_options = (
            dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | popen_options
        )
        command = [sys.executable, "-m", "multipaxos", *arguments]
        with sighup_disposition(signal.SIG_DFL):  # The tests themselves may run under nohup.
            started.append(
                subprocess.Popen(command, text=True, start_new_session=True, **popen_options)
            )
        return started[-1]

    yield wrapper
    for process in started:
        with process:
            process.kill()


def read_line(wrapper: LockProcess) -> str:
    assert wrapper.stdout is not None
    return wrapper.stdout.readline().strip()


def wait_for_result(wrapper: LockProcess) -> tuple[int, str, str]:
    """Return the exit code and both outputs."""
    out, err = wrapper.communicate(timeout=WAIT_SECONDS_MAX)
    return wrapper.returncode, out, err


def is_running(pid: str) -> bool:
    """Return whether the process *pid* exists and is no zombie."""
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False


@pytest.mark.release
def test_callers_wait_or_try_once_and_are_listed(
    start_lock: StartLockProcess, config_path: Path
) -> None:
    def list_locks(*options: str) -> str:
        return CliRunner().invoke(main, ["locks", "a/", f"--config={config_path}", *options]).output

    first = start_lock(
        "a/job", "echo $MULTIPAXOS_TOKEN; read code; exit $code", "--name", "one\x1b"
    )
    token = int(read_line(first))
    second = start_lock("a/job", "echo $MULTIPAXOS_TOKEN")
    assert wait_until(lambda: "waits" in list_locks(), seconds=WAIT_SECONDS_MAX)

    assert wait_for_result(start_lock("a/job", "echo no", "--no-wait")) == (3, "", "")
    assert wait_for_result(start_lock("a/job", "echo no", "--wait", "0")) == (3, "", "")
    leaving = start_lock("a/job", "echo no", "--lease", "600")
    assert wait_until(lambda: list_locks().count("waits") == 2, seconds=WAIT_SECONDS_MAX)
    leaving.terminate()
    assert wait_for_result(leaving) == (-signal.SIGTERM, "", "")
    assert wait_until(lambda: list_locks().count("waits") == 1, seconds=WAIT_SECONDS_MAX)
    holder, waiter = json.loads(list_locks("--json"))["locks"]
    assert (holder["key"], holder["role"], holder["name"]) == ("a/job", "holds", "one\x1b")
    assert waiter["name"].endswith(f":{second.pid}")
    assert list_locks().splitlines()[1].split()[:3] == ["a/job", "holds", "one\\x1b"]

    first.communicate("42\n")
    assert first.returncode == 42
    assert int(wait_for_result(second)[1]) > token
    assert list_locks() == "nothing is held\n"


def test_locks_follow_prints_a_line_for_each_change(
    store: BlockingReplicatedValue, config_path: Path
) -> None:
    arguments = ["-m", "multipaxos", "locks", "f/", "--follow", "--json", f"--config={config_path}"]
    with subprocess.Popen(
        [sys.executable, *arguments], stdout=subprocess.PIPE, text=True
    ) as follower:
        try:
            assert json.loads(read_line(follower)) == {"locks": []}
            with Lock(store, key="f/job", name="me", lease_seconds=600):
                assert json.loads(read_line(follower))["locks"][0]["name"] == "me"
            assert json.loads(read_line(follower)) == {"locks": []}
        finally:
            follower.kill()


def test_a_job_runs_once_per_period_and_its_leftover_processes_are_killed(
    start_lock: StartLockProcess,
) -> None:
    period_options = ("--period", "99999d", "--busy-code", "0")
    script = "setsid sleep 600 & echo $!"
    # Some parent processes leave SIGCHLD ignored.
    ignore_sigchld = partial(signal.signal, signal.SIGCHLD, signal.SIG_IGN)

    code, pid, stderr = wait_for_result(
        start_lock("period", script, *period_options, preexec_fn=ignore_sigchld)
    )

    assert (code, is_running(pid.strip())) == (0, False)
    assert stderr.startswith(
        f"multipaxos lock has ended 'sleep' ({pid.strip()}), which the command"
    )
    assert wait_for_result(start_lock("period", "echo again", *period_options)) == (0, "", "")


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize(
    "host_zone, options, is_reported",
    [
        ("CET-1CEST,M3.5.0,M10.5.0/3", "--period 1d", True),
        ("UTC0", "--period 1d", False),
        ("CET-1CEST,M3.5.0,M10.5.0/3", "--period 1d --zone UTC", False),
        ("CET-1CEST,M3.5.0,M10.5.0/3", "--period 7d", False),
    ],
)
def test_a_day_that_summer_time_skips_is_reported(
    store: BlockingReplicatedValue,
    config_path: Path,
    host_zone: str,
    options: str,
    is_reported: bool,
) -> None:
    """Cron's starts at 01:30 in Berlin on 29 and 30 March 2026 fall into one day of UTC."""
    assert store.is_running
    arguments = ["lock", host_zone + options, f"--config={config_path}", *options.split()]

    def start_at(utc: str) -> tuple[int, str]:
        program = f"""
import datetime, time_machine
from multipaxos.cli import main
time_machine.travel(datetime.datetime.fromisoformat("{utc}Z").timestamp()).start()
main()
"""
        command = [sys.executable, "-c", program, *arguments, "--", "true"]
        variables = os.environ | {"TZ": host_zone}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        return done.returncode, done.stderr

    assert start_at("2026-03-29T00:30") == (0, "")
    assert start_at("2026-03-29T00:31") == (3, "")
    exit_code, stderr = start_at("2026-03-29T23:30")

    assert (exit_code, bool(stderr)) == (3, is_reported)
    if is_reported:
        assert "not run on 2026-03-30: the run of 2026-03-29" in stderr
        assert "--zone" in stderr


def test_a_period_that_is_skipped_says_so_even_without_a_terminal(
    start_lock: StartLockProcess, store: BlockingReplicatedValue
) -> None:
    """A run from an earlier period still holds the lock. The message makes cron send a mail."""
    with Lock(store, key="overrun", lease_seconds=600):
        code, out, stderr = wait_for_result(start_lock("overrun", "echo ran", "--period", "99999d"))

    assert (code, out, "is skipped here: an earlier run" in stderr) == (3, "", True)


def test_a_job_may_take_a_second_lock(start_lock: StartLockProcess, config_path: Path) -> None:
    inner = f"{sys.executable} -m multipaxos lock disk --config {config_path}"
    full = start_lock("full", f"exec {inner} -- sh -c 'echo ran; read _'", "--period", "99999d")
    assert read_line(full) == "ran"

    results = [wait_for_result(start_lock(key, "echo no", "--no-wait")) for key in ("full", "disk")]
    assert [code for code, _, _ in results] == [3, 3]
    assert (full.communicate("\n"), full.returncode) == (("", ""), 0)


def test_a_daemon_may_be_left_running(
    start_lock: StartLockProcess, store: BlockingReplicatedValue
) -> None:
    script = "setsid sleep 600 > /dev/null 2>&1 & echo $!"

    code, pid, stderr = wait_for_result(start_lock("daemon", script, "--leave-running"))

    was_running = is_running(pid.strip())
    os.kill(int(pid), signal.SIGKILL)
    assert (code, stderr, was_running, store.keys("daemon*")) == (0, "", True, [])


def test_a_command_that_cannot_start_can_be_retried_in_the_same_period(
    start_lock: StartLockProcess, tmp_path: Path
) -> None:
    period_options = ("--period", "99999d", "--zone", "Asia/Tokyo")
    for name, content, code, reason in (
        ("foreign", "\x7fELF" + "\0" * 60, 126, "cannot be executed: Exec format error"),
        ("script", f"#!{tmp_path}/foreign\necho ran", 126, "cannot be executed: Exec format error"),
        ("orphan", "#!/no/such/shell\n", 127, "names an interpreter that is not found"),
        ("env", "#!/usr/bin/env no-such-shell\n", 127, 'needs "no-such-shell", which is not found'),
    ):
        (broken := tmp_path / name).write_text(content)
        broken.chmod(0o700)

        exit_code, _, stderr = wait_for_result(start_lock("broken", broken, *period_options))

        assert (exit_code, reason in stderr) == (code, True), stderr
    assert wait_for_result(start_lock("broken", "echo ran", *period_options)) == (0, "ran\n", "")


def test_a_waiting_caller_retries_while_the_cluster_is_down(
    start_lock: StartLockProcess, tmp_path: Path
) -> None:
    """After a power cut, a job may start before the cluster does."""
    write_config(path := tmp_path / "cluster.toml", make_config("A"), SHORT_TIMEOUT_SETTINGS)
    options = ("--config", str(path), "--timeout", "1")
    unlimited_waiter, limited_waiter = (
        start_lock("early", "echo ran", *options, *more) for more in ((), ("--wait=2",))
    )
    assert unlimited_waiter.stderr is not None
    assert unlimited_waiter.stderr.readline().startswith(
        "waiting: no server answers yet: 127.0.0.1:"
    )
    code, _, stderr = wait_for_result(limited_waiter)
    assert (code, "The command was not run. No server answered" in stderr) == (1, True)

    with BlockingReplicatedValue("A", path, directory=tmp_path, master=True):
        assert wait_for_result(unlimited_waiter)[:2] == (0, "ran\n")


def test_a_stopped_command_can_be_terminated(start_lock: StartLockProcess) -> None:
    wrapper = start_lock("stopped", "trap 'exit 5' TERM; echo $$; kill -STOP $$", "--lease", "600")
    stat = Path(f"/proc/{read_line(wrapper)}/stat")
    assert wait_until(lambda: ") T " in stat.read_text(), seconds=WAIT_SECONDS_MAX)

    wrapper.terminate()

    assert wait_for_result(wrapper) == (5, "", "")


@pytest.mark.skipif(not Path("/bin/ps").exists(), reason="needs ps: install procps")
def test_without_procfs_descendants_are_found_with_ps(monkeypatch: pytest.MonkeyPatch) -> None:
    """On macOS, an orphan can be recognized only from an earlier scan."""
    monkeypatch.setattr(watchdog, "sys", SimpleNamespace(platform="darwin"))
    descendants = watchdog.Descendants()
    command = ["sh", "-c", "sleep 600 & echo $!; read end"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as parent:
        orphan = int(read_line(parent))
        assert {parent.pid, orphan} <= descendants.scan().keys()

    assert descendants.send_signals(signal.SIGKILL).keys() == {orphan}


def test_signals_are_passed_on(
    start_lock: StartLockProcess, store: BlockingReplicatedValue
) -> None:
    script = "trap 'echo hup' HUP; echo ready; while :; do read line; done"
    wrapper = start_lock("signals", script)
    assert read_line(wrapper) == "ready"

    wrapper.send_signal(signal.SIGHUP)
    assert read_line(wrapper) == "hup"
    wrapper.terminate()

    assert wait_for_result(wrapper) == (-signal.SIGTERM, "", "")
    assert store.keys("signals*") == []


@pytest.mark.parametrize(
    "signal_number, trap, code",
    [
        (signal.SIGTERM, "trap 'exit 5' TERM", 5),
        (signal.SIGQUIT, "trap 'exit 5' QUIT", 5),
        (signal.SIGINT, ":", -signal.SIGINT),
    ],
)
def test_a_signal_also_reaches_the_foreground_child_of_a_script(
    start_lock: StartLockProcess, signal_number: int, trap: str, code: int
) -> None:
    """A shell acts on these signals only after its foreground child has exited."""
    script = f"ulimit -c 0; {trap}; sh -c 'echo ready; read line'; echo next"
    wrapper = start_lock(f"waiting {signal_number}", script, "--lease", "600")
    assert read_line(wrapper) == "ready"

    wrapper.send_signal(signal_number)

    assert wrapper.wait(WAIT_SECONDS_MAX) == code
    assert wait_for_result(wrapper)[1] == ""


def test_a_signal_spares_children_that_have_left_the_group(start_lock: StartLockProcess) -> None:
    """The script must be able to stop its daemon in its own way."""
    daemon = "setsid sh -c 'echo ready; exec sleep 600'"
    script = f"trap 'kill -USR1 $!; wait $!; exit $?' TERM; {daemon} & while :; do wait; done"
    wrapper = start_lock("spared", script, "--lease", "600")
    assert read_line(wrapper) == "ready"

    wrapper.terminate()

    assert wait_for_result(wrapper)[0] == 128 + signal.SIGUSR1


def patched_watchdog_environment(directory: Path, code: str) -> dict[str, str]:
    """Return an environment in which the watchdog runs *code* first."""
    patched_script = directory / "odd.py"
    patched_script.write_text(
        f"import os, runpy, sys\n{code}\n"
        f"runpy.run_path({watchdog.__file__!r}, run_name='__main__')\n"
    )
    (directory / "sitecustomize.py").write_text(
        "from multipaxos.cli.lock_supervision import watchdog; "
        f"watchdog.__file__ = {str(patched_script)!r}"
    )
    return {**os.environ, "PYTHONPATH": str(directory)}


@pytest.mark.usefixtures("unforked")
def test_ctrl_c_between_fork_and_exec_ends_the_command(
    start_lock: StartLockProcess, tmp_path: Path
) -> None:
    """The watchdog's fork still runs Python at that moment, and must not report an error."""
    code = "os.register_at_fork(after_in_child=lambda: os.kill(os.getpid(), 2))"

    wrapper = start_lock("hasty", "echo ran", env=patched_watchdog_environment(tmp_path, code))

    assert wait_for_result(wrapper) == (128 + signal.SIGINT, "", "")


@pytest.mark.usefixtures("unforked")
def test_the_command_begins_only_after_the_watchdog_has_left_its_group(
    start_lock: StartLockProcess, tmp_path: Path
) -> None:
    """A SIGKILL to the group must spare the watchdog, which has to kill the command's daemons."""
    code = (
        "def setsid(leave=os.setsid):\n"
        "    (child,) = sys._getframe(1).f_locals['self'].descendants.scan()\n"
        "    print(os.path.samefile(f'/proc/{child}/exe', '/proc/self/exe'), flush=True)\n"
        "    leave()\n"
        "os.setsid = setsid"
    )

    wrapper = start_lock(
        "late", "read line; echo ran", env=patched_watchdog_environment(tmp_path, code)
    )

    assert read_line(wrapper) == "True"
    assert wait_for_result(wrapper) == (0, "ran\n", "")


@pytest.mark.parametrize("fault", ["killed", "job killed", "paused", "revoked", "watchdog killed"])
def test_the_command_and_its_children_are_killed_when_the_lock_may_be_lost(
    start_lock: StartLockProcess, store: BlockingReplicatedValue, fault: str
) -> None:
    wrapper = start_lock(fault, IGNORE_SIGTERM_SCRIPT, "--lease", "4")
    pids = [read_line(wrapper), read_line(wrapper)]
    assert all(map(is_running, pids))
    (command,) = (pid for pid in pids if os.getsid(int(pid)) == wrapper.pid)

    if fault == "revoked":
        store.call("FLUSHDB")
    elif fault == "watchdog killed":
        parents = [Path(f"/proc/{pid}/stat").read_text().split()[3] for pid in pids]
        os.kill(int(*set(parents) - set(pids)), signal.SIGKILL)
    elif fault == "killed":
        wrapper.kill()
    else:
        os.killpg(wrapper.pid, signal.SIGKILL if fault == "job killed" else signal.SIGSTOP)

    assert wait_until(lambda: not any(map(is_running, pids)), seconds=WAIT_SECONDS_MAX)
    wrapper.send_signal(signal.SIGCONT)
    code, _, stderr = wait_for_result(wrapper)
    assert code == (-signal.SIGKILL if fault in ("killed", "job killed") else 1)
    texts_by_fault = {"watchdog killed": ["was killed"], "job killed": set(pids) - {command}}
    expected_texts = texts_by_fault.get(fault, pids)
    assert all(text in stderr for text in expected_texts), stderr


@pytest.mark.usefixtures("unforked")
def test_the_command_ends_if_wrapper_and_watchdog_are_killed_together(
    start_lock: StartLockProcess,
) -> None:
    wrapper = start_lock("both", "trap 'echo hup' HUP; sleep 600 & echo $PPID $!; wait; wait")
    watchdog, child = read_line(wrapper).split()
    wrapper.send_signal(signal.SIGHUP)
    assert read_line(wrapper) == "hup", "the watchdog is at work"
    wrapper.send_signal(signal.SIGSTOP)

    os.kill(int(watchdog), signal.SIGKILL)
    wrapper.kill()

    assert wait_until(lambda: not is_running(child), seconds=WAIT_SECONDS_MAX)


def test_a_key_that_holds_something_else_is_refused(
    start_lock: StartLockProcess, store: BlockingReplicatedValue
) -> None:
    store.set("colour", "blue")

    code, out, stderr = wait_for_result(start_lock("colour", "echo ran"))

    assert (code, out, store.get("colour")) == (2, "", "blue")
    assert stderr == "Error: This is not a lock, but another value: 'blue'.\n"


@pytest.mark.parametrize(
    "command_line, code, expected_error",
    [
        ("job ls -l", 2, "Put -- before the command"),
        ("job df -h", 2, "Put -- before the command"),
        ("job du -h -- folder", 2, "Put one KEY before --"),
        ("--name -h -- ls ls", 2, "Put one KEY before --"),
        ("job extra -- ls", 2, "Put one KEY before --"),
        ("-- ls -l", 2, "Put one KEY before --"),
        ("job --period daily -- ls", 2, "--period must be a time above 0"),
        ("job --period 0 -- ls", 2, "--period must be a time above 0"),
        ("job --wait soon -- ls", 2, "--wait must be a time, such as"),
        ("job --zone UTC -- ls", 2, "--zone needs --period"),
        ("job --period 1d --zone Europe -- ls", 2, "No time zone is named 'Europe'"),
        ("job --period 999999999d --zone Japan -- ls", 2, "2739877"),  # The year.
        ("job --lease 0.1 -- ls", 2, "--lease must be at least 1 second"),
        ("job --wait 1h --no-wait -- ls", 2, "exclude each other"),
        ("job -- no-such-program", 127, '"no-such-program" is not found'),
        ("job -- /dev/null", 126, "cannot be executed"),
    ],
)
def test_invalid_arguments_are_refused_before_contacting_a_server(
    config_path: Path, command_line: str, code: int, expected_error: str
) -> None:
    """A host that lacks the program must not use up the period's only run."""
    result = CliRunner().invoke(main, ["lock", f"--config={config_path}", *command_line.split()])

    assert (result.exit_code, expected_error in result.output) == (code, True)


@pytest.mark.parametrize("command_line", ["-h", "job --period 1d --help", "job -h -- ls"])
def test_help_works_with_an_incomplete_command_line(command_line: str) -> None:
    result = CliRunner().invoke(main, ["lock", *command_line.split()])

    assert (result.exit_code, "--busy-code" in result.output) == (0, True)


def test_no_period_runs_twice_under_faults(tmp_path: Path) -> None:
    # The tool runs periodic jobs under injected faults, and reports the anomalies.
    script = Path(__file__).parents[3] / "tools" / "periods.py"
    command = [sys.executable, str(script), "--seconds=4", "--gap=1", f"--keep={tmp_path}/jobs"]

    out = subprocess.run(command, capture_output=True, text=True, check=False).stdout

    assert out.count("twice=[], overlaps=[], skipped_in_silence=[]") == 2, out
