"""
A scripted operator, which runs the manual's commands against test hosts.

Meanwhile a background client, the load, keeps writing. The operator checks that no write fails, is
lost, or is applied twice. The file "excused" lists the periods in which the manual allows losses.
"""

import json
import re
import shutil
import sys
import time
from pathlib import Path
from typing import NamedTuple

from harness.writes import Ledger, Outcome
from tools.hosts.machines import CHECKOUT, NUMBERS, OPERATOR, Machine, run, wait_for

LOAD = ".venv/bin/python -m tools.hosts.load"
LOAD_SECONDS_MAX = 7200


class Write(NamedTuple):
    """A write of the load: its times, the outcome at the client, and how often it was applied."""

    began: float
    ended: float
    outcome: str
    applied: int


def blocks(section: str, checkout: Path = CHECKOUT, kind: str = "console shell") -> list[str]:
    """Return the text of each block in a *section* such as ``running.md#Back up``."""
    page, heading = section.split("#")
    text = (checkout / "docs" / page).read_text(encoding="utf-8")
    below = text.split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(rf"```{kind}\n(.*?)```", below, re.DOTALL)


def manual_commands(section: str, checkout: Path = CHECKOUT) -> list[list[str]]:
    """Return the single commands of each block in a *section*."""
    split_blocks = (block.replace(" && \\\n    ", "\n$ ") for block in blocks(section, checkout))
    return [re.findall(r"(?m)^\$ (.*)", re.sub(r"\\\n +", "", block)) for block in split_blocks]


def log(text: str) -> None:
    """Print *text* with the time of day."""
    print(time.strftime("%H:%M:%S", time.gmtime()), text, flush=True)


class Operator:
    """Operates the machines in *folder*. They hold all state, so a run can be resumed."""

    def __init__(self, *, cache: Path, folder: Path) -> None:
        self.machine = Machine(cache, folder, OPERATOR)
        self.hosts = {name: Machine(cache, folder, name) for name in NUMBERS if name != OPERATOR}
        self.home = self.machine.root / "root"

    def prepare_machine(self) -> None:
        """Boot the operator's machine, and give it the checkout as it is now."""
        self.machine.switch_on()
        listed = run("git", "-C", CHECKOUT, "ls-files", "-co", "--exclude-standard")
        for name in listed.decode().splitlines():
            if (CHECKOUT / name).is_file():
                copy = self.home / "checkout" / name
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(CHECKOUT / name, copy)

    def run(self, *lines: str, code: int = 0, expect: str = "") -> str:
        """Return the output of *lines*. Exit unless each returns *code* and *expect* is printed."""
        output = ""
        for line in lines:
            log(f"$ {line}")
            completed = self.machine.shell(line)
            print(completed.stdout, end="", flush=True)
            output += completed.stdout
            if completed.returncode != code:
                sys.exit(f"The exit code is {completed.returncode}, not {code}.")
            if line.startswith("export "):
                with (self.home / ".profile").open("a") as profile:
                    print(line, file=profile)
        if expect not in output:
            sys.exit(f"The output lacks {expect!r}.")
        return output

    def boot(self, names: str) -> None:
        """Switch on the hosts with these *names*."""
        for name in names:
            log(f"{name} is switched on")
            self.hosts[name].switch_on()

    def power_off(self, names: str) -> None:
        """Cut the power of the hosts with these *names*."""
        log(f"{', '.join(names)}: no power")
        for name in names:
            self.hosts[name].switch_off()

    def await_output(self, line: str, expect: str) -> None:
        """Repeat *line* until its output contains *expect*, and log the output."""
        wait_for(
            f"{expect!r} from {line}",
            lambda: expect in " ".join(self.machine.shell(line).stdout.split()),
        )
        log(f"$ {line}\n{self.machine.shell(line).stdout}")

    def destroy(self, names: str) -> None:
        """Destroy the hosts with these *names*, including their disks."""
        log(f"{', '.join(names)}: gone for good")
        for action in (Machine.switch_off, Machine.destroy):
            for name in names:
                action(self.hosts[name])

    def await_serving(self, names: str) -> None:
        """Wait until the operator's configuration lists just these servers, and all serve."""

        def serve() -> bool:
            rows = re.findall(r"(?m)^([A-F])  (.*)", self.machine.shell("multipaxos status").stdout)
            return {uid: "serving" in row for uid, row in rows} == dict.fromkeys(names, True)

        wait_for(f"{', '.join(names)} to serve", serve)

    # ----------------------------------------------------------------------------------- the load

    def start_load(self) -> None:
        """Start to write, with a new record."""
        (self.home / "writes").write_text("")
        (self.home / "excused").write_text("")
        limit = f"--property=RuntimeMaxSec={LOAD_SECONDS_MAX}"
        self.run(f"systemd-run --quiet --collect --same-dir --unit=load {limit} {LOAD} write")

    def allow_write_loss(self, since: float) -> None:
        """Record that writes from *since* until now may fail or be lost."""
        with (self.home / "excused").open("a") as file:
            print(json.dumps([since, time.time()]), file=file)

    def await_writes(self) -> None:
        """Wait until the load has made some more writes."""
        record = self.home / "writes"
        wanted = record.read_text().count('"done"') + 20
        wait_for("the load to go on", lambda: record.read_text().count('"done"') >= wanted)

    def check_writes_in_backups(self, since: float, backups: list[str]) -> None:
        """Exit unless each write that was acknowledged *since* then is in one of the *backups*."""
        backup_text = "".join((self.home / "checkout" / name).read_text() for name in backups)
        writes = map(json.loads, (self.home / "writes").read_text().splitlines())
        done = [began for began, _, outcome in writes if began > since and outcome == "done"]
        if missing := [began for began in done if f'"{began}"' not in backup_text]:
            sys.exit(f"{len(missing)} of {len(done)} acknowledged writes are in no backup.")
        log(f"all {len(done)} acknowledged writes are in a backup")

    def check_writes(self, since: float) -> None:
        """Check all writes so far, and print the slowest *since*. Exit if one went wrong."""
        self.await_writes()
        counted = self.machine.shell(f"{LOAD} count")
        if counted.returncode:
            sys.exit(counted.stdout)
        writes = [Write(*json.loads(line)) for line in counted.stdout.splitlines()]
        periods = [json.loads(line) for line in (self.home / "excused").read_text().splitlines()]

        def may_be_lost(write: Write) -> bool:
            return any(start <= write.ended and write.began <= end for start, end in periods)

        required = [write for write in writes if not may_be_lost(write)]
        ledger = Ledger()
        for write in writes:
            is_promised = write.outcome == "done" and not may_be_lost(write)
            ledger.record(
                str(write.began), Outcome.ACKNOWLEDGED if is_promised else Outcome.UNKNOWN
            )
        stored = {str(write.began): write.applied for write in writes}
        wrong = {
            "lost": ledger.lost(stored),
            "doubled": ledger.doubled(stored),
            "failed": [str(write) for write in required if write.outcome != "done"],
        }
        figures = ", ".join(f"{len(bad_writes)} {what}" for what, bad_writes in wrong.items())
        given_up = sum(not write.applied for write in {*writes} - {*required})
        slowest = max(write.ended - write.began for write in writes if write.ended > since)
        log(f"{len(writes)} writes: {figures}, {given_up} given up; slowest {slowest:.1f} s")
        for bad_writes in filter(None, wrong.values()):
            sys.exit(f"The first of them: {bad_writes[0]}")
