"""
Three hosts start a job each second, while masters, holders and wrappers are killed and paused.

One job runs through ``multipaxos lock``, and one through ``Lock.run_once``. Each start is a forked
process, to save its imports. Each job appends lines to a journal, whose order is the judge: no
period may run twice, no two runs may overlap, and whoever skips a period must say so or be killed.
"""

import json
import multiprocessing
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle, groupby, pairwise, product
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

import click

from multipaxos import ClientError, Store, connect
from multipaxos.cli.lock import lock as lock_command
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import (
    ServerProcess,
    loopback_servers,
    terminate_all,
    write_config,
)
from multipaxos.recipes import Lock
from multipaxos.recipes.locking.once_per_period import PERIOD_KEY_INFIX, PeriodReservation

JOB_KINDS = ("command", "python")
HOSTS = 3
LEASE_SECONDS = 2.0
PAUSE_SECONDS = 3.0
"""Longer than the lease of the lock, and than that of the master."""
STEPS = 3
STEPS_MAX = 50
"""A job that a fault hits runs for STEPS_MAX steps, so that it would outlast its lease."""
STEP_SECONDS = 0.1

JOB = f"""
trap '' TERM
step() {{ echo "$1 $MULTIPAXOS_TOKEN $$" >> command.journal; }}
for i in $(seq {STEPS_MAX}); do
    [ $i -gt {STEPS} -a ! -e $0.hit ] && break
    step $0; sleep {STEP_SECONDS}
done &
wait
"""
"""The shell job. It ignores SIGTERM, and works in a child. A fault hits its whole process group."""

FORKS = multiprocessing.get_context("fork")


def start(job_kind: str, name: str, store: Store) -> None:
    """Try to run the job once, in this forked process. Standard error goes to NAME.said."""
    os.dup2(os.open(f"{name}.said", os.O_WRONLY | os.O_CREAT), sys.stderr.fileno())
    original_init = PeriodReservation.__init__

    def record_period(period: PeriodReservation, *arguments: Any) -> None:
        # The library reads the clock, so only it knows the period.
        original_init(period, *arguments)
        Path(f"{name}.period").write_text(period.key.partition(PERIOD_KEY_INFIX)[2])

    PeriodReservation.__init__ = record_period  # type: ignore[method-assign, assignment]
    if job_kind == "command":
        options = ["--config=cluster.toml", "--period=1", f"--lease={LEASE_SECONDS}", "--timeout=5"]
        lock_command([job_kind, *options, f"--name={name}", "--", "setsid", "sh", "-c", JOB, name])
    lock = Lock(store, key=job_kind, name=name, lease_seconds=LEASE_SECONDS)

    def job(token: int) -> None:
        for step in range(STEPS_MAX):
            if not lock.seconds_left or (step >= STEPS and not Path(f"{name}.hit").exists()):
                return
            with Path("python.journal").open("a") as journal:
                journal.write(f"{name} {token} {os.getpid()}\n")
            time.sleep(STEP_SECONDS)

    lock.run_once(job, period_seconds=1)


def read_steps(journal: Path) -> list[list[str]]:
    """Return the name, the fencing token and the process id of each step in *journal*."""
    return [line.split() for line in journal.read_text().splitlines()]


class Cron:
    """Starts the jobs every second, and kills or pauses some of their processes."""

    def __init__(self, folder: Path, seconds: int, gap_seconds: float, seed: int) -> None:
        """Run for *seconds* in *folder*, with a fault about every *gap_seconds*."""
        self.folder = folder
        self.seconds = seconds
        self.gap_seconds = gap_seconds
        self.random = random.Random(seed)
        self.starts: dict[str, BaseProcess] = {}
        self.codes: dict[str, int | None] = {}
        self.paused: list[tuple[float, int]] = []
        """The time to resume each paused process, and its id."""
        self.faults: Counter[str] = Counter()

    def run(self) -> None:
        """Run the jobs, and then write their exit codes and the fault counts to cron.json."""
        os.setsid()  # Like cron. If this process is killed, its paused children get SIGHUP.
        os.chdir(self.folder)
        store = connect("cluster.toml", timeout_seconds=600)
        store.get("ready")
        store.timeout_seconds = 5
        # The wrapper is the process of "multipaxos lock", and the command is its child.
        victims = ("wrapper", "python holder", "command", "starting process")
        plan = cycle(product((signal.SIGKILL, signal.SIGSTOP), victims))
        fault = next(plan)
        fault_at = 0.0
        second = int(time.time())
        count = 0
        while count < self.seconds or self.starts:
            now = time.time()
            if int(now) > second and count < self.seconds:
                second = int(now)
                count += 1
                for job_kind, host in product(JOB_KINDS, range(HOSTS)):
                    name = f"{job_kind}-{second}-{host}"
                    self.starts[name] = FORKS.Process(target=start, args=(job_kind, name, store))
                    self.starts[name].start()
            self._reap_and_resume(now)
            if now > fault_at and count < self.seconds and self._inject_fault(*fault):
                fault = next(plan)
                fault_at = now + self.gap_seconds * self.random.uniform(0.5, 1.5)
            time.sleep(0.02)
        Path("cron.json").write_text(json.dumps([self.codes, self.faults]))

    def _reap_and_resume(self, now: float) -> None:
        for name, process in list(self.starts.items()):
            if process.exitcode is not None:
                self.codes[name] = self.starts.pop(name).exitcode
        while self.paused and self.paused[0][0] < now:
            with suppress(ProcessLookupError):
                os.kill(self.paused.pop(0)[1], signal.SIGCONT)

    def _inject_fault(self, number: signal.Signals, victim: str) -> bool:
        """Send the signal *number* to a process of the kind *victim*; return whether any exists."""
        if victim == "starting process":
            names = [name for name in self.starts if f"-{int(time.time())}-" in name]
            name = self.random.choice(names or [""])
            pid = None
        else:
            journal = Path("python.journal" if victim == "python holder" else "command.journal")
            if time.time() - journal.stat().st_mtime > STEP_SECONDS or not journal.stat().st_size:
                return False
            name, _, job_pid = read_steps(journal)[-1]
            pid = -int(job_pid) if victim == "command" else None  # With its children.
        if name not in self.starts or Path(f"{name}.hit").exists():
            return False
        pid = pid or self.starts[name].pid
        assert pid is not None
        Path(f"{name}.hit").touch()
        with suppress(ProcessLookupError):
            os.kill(pid, number)
        if number == signal.SIGSTOP:
            self.paused.append((time.time() + PAUSE_SECONDS, pid))
        self.faults[f"{victim} {'paused' if number == signal.SIGSTOP else 'killed'}"] += 1
        return True


@dataclass(frozen=True)
class Verdict:
    """The outcomes of one job's periods: three counts, and three lists of violations."""

    ran: int
    skipped_aloud: int
    """Skipped periods in which a process printed a message or was killed."""
    started_late: int
    """Periods in which the machine was so busy that no process requested the lock in time."""
    twice: list[int]
    overlaps: list[str]
    skipped_in_silence: list[int]


def check_journal(folder: Path, job_kind: str, codes: dict[str, int]) -> Verdict:
    """Check the journal of *job_kind*, given the exit code of each process."""
    steps = read_steps(folder / f"{job_kind}.journal")
    runs = [run for run, _ in groupby((name, int(token)) for name, token, _ in steps)]
    due = {name: int(name.split("-")[1]) for name in codes if name.startswith(job_kind)}
    files = folder.glob(f"{job_kind}-*.period")
    requested = {path.stem: int(text) for path in files if (text := path.read_text())}
    ran = Counter(requested[name] for name in dict(runs))
    reported = {
        requested.get(name, due[name])
        for name in due
        if codes[name] == -signal.SIGKILL or (folder / f"{name}.said").read_text()
    }
    skipped = {*due.values(), *requested.values()} - ran.keys()
    return Verdict(
        ran=len(ran),
        skipped_aloud=len(skipped & reported),
        started_late=len(skipped - reported - {*requested.values()}),
        twice=[period for period, count in ran.items() if count > 1],
        overlaps=[f"{b} after {a}" for a, b in pairwise(runs) if b[1] <= a[1]],
        skipped_in_silence=sorted((skipped - reported) & {*requested.values()}),
    )


def run_with_faults(
    folder: Path, *, seconds: int, gap_seconds: float, seed: int
) -> tuple[dict[str, Verdict], Counter[str]]:
    """Run the test in *folder*; return the verdict on each job, and the fault counts."""
    config = Config(cluster="jobs", servers=loopback_servers("ABC"))
    write_config(folder / "cluster.toml", config)
    for job_kind in JOB_KINDS:
        (folder / f"{job_kind}.journal").touch()
    options = [f"--config={folder}/cluster.toml", f"--state-dir={folder}", "--elect-master"]
    cron = FORKS.Process(target=Cron(folder, seconds, gap_seconds, seed).run)
    cron.start()  # Before this process has threads.
    servers = {uid: ServerProcess(uid, [*options, "--quiet"]) for uid in config.servers}
    faults: Counter[str] = Counter()
    try:
        with connect(config, timeout_seconds=60) as store:
            for fault in cycle(("master killed", "master paused")):
                cron.join(2 * gap_seconds)
                if cron.exitcode is not None:
                    break
                if (uid := _master(store)) is None or not all(s.is_ready for s in servers.values()):
                    continue
                faults[fault] += 1
                if fault == "master killed":
                    servers[uid].kill()
                    servers[uid] = ServerProcess(uid, [*options, "--quiet"])
                else:
                    servers[uid].pause()
                    time.sleep(PAUSE_SECONDS)
                    servers[uid].resume()
    finally:
        cron.kill()
        terminate_all(list(servers.values()))
    codes, job_faults = json.loads((folder / "cron.json").read_text())
    verdicts = {job_kind: check_journal(folder, job_kind, codes) for job_kind in JOB_KINDS}
    return verdicts, faults + Counter(job_faults)


def _master(store: Store) -> Any:
    with suppress(ClientError):
        return store.status()["master"]
    return None


@click.command(help=__doc__)
@click.option("--seconds", default=300, help="How many periods to start.")
@click.option("--gap", default=8.0, help="The mean time between two faults of a job.")
@click.option("--seed", default=1, help="For the moments and the victims of faults.")
@click.option("--keep", type=click.Path(path_type=Path), help="A new folder to keep all files in.")
def main(seconds: int, gap: float, seed: int, keep: Path | None) -> None:
    """Print the verdicts; exit with 1 if one is bad."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = (keep or Path(temporary, "jobs")).absolute()
        folder.mkdir()
        verdicts, faults = run_with_faults(folder, seconds=seconds, gap_seconds=gap, seed=seed)
    click.echo(", ".join(f"{fault}: {count}" for fault, count in sorted(faults.items())))
    for job_kind, verdict in verdicts.items():
        click.echo(f"{job_kind}: {verdict}")
    sys.exit(
        any(v.twice or v.overlaps or v.skipped_in_silence or not v.ran for v in verdicts.values())
    )


if __name__ == "__main__":
    main()
