"""The applications and the procedures of the guides to ``join``, as they are written there."""

import os
import re
import shlex
import shutil
import signal
from collections.abc import Iterable

import pytest
from tests.docs.commands import TypedCommand, steps_of
from tests.docs.documents import blocks_in, files_at, read
from tests.live.joined import SECRET, Machine, Program, machine, post, until
from tools.containers.manual import OPERATE, commands

from multipaxos.joining.entries import read_entry

__all__ = ["machine"]

pytestmark = pytest.mark.live

GUIDE, DJANGO = "docs/join.md", "docs/django.md"
COUNTING = """
import time, uuid
from multipaxos import ClientError, join

store, key = join(timeout_seconds=2), uuid.uuid4().hex
while True:
    try:
        store.set(key, "written")
        print("wrote", key, "and read", store.get("kept"))
    except ClientError as error:
        print("error:", error)
    time.sleep(0.3)
"""
DJANGO_TEST_CASE = """
from django.test import TestCase
from hall.shared import seats

class Seats(TestCase):
    def test_clear(self):
        seats.clear()
"""


def steps_in(guide):
    """Return the commands that run the application of *guide*."""
    blocks = (each for each in blocks_in(guide) if each.kind == "console join")
    return [step for block in blocks for step in steps_of(block)]


# ------------------------------------------------------------------------------- the applications


class Site:
    """The guide's files in a folder, and the ports that stand for those of the guide."""

    def __init__(self, machine: Machine) -> None:
        self.machine, self.port = machine, machine.port()
        self.peers = f"localhost:{machine.port()}"
        machine.start("-m", "django", "startproject", "hall", ".").finish()
        for name, text in (
            files_at(blocks_in(GUIDE)[-1]) | files_at(blocks_in(DJANGO)[-1])
        ).items():
            (machine.folder / name).write_text(text)
        with (machine.folder / "hall/settings.py").open("a") as settings:
            settings.write(re.search(r"Add `(.*?)` to the end", read(DJANGO))[1])

    def start(self, command: str) -> Program:
        """Start a *command* of the guide."""
        variable, program, *words = shlex.split(command.replace("8000", str(self.port)))
        assert variable == "MULTIPAXOS_PEERS=localhost"
        module = [] if program == "python" else ["-m", program]
        return self.machine.start(*module, *words, peers=self.peers)

    def follow(self, steps: Iterable[TypedCommand]) -> None:
        """Type the commands, and compare what they print."""
        for step in steps:
            if step.command.startswith("curl"):
                _, url, _, body = shlex.split(step.command)
                printed = until(lambda: post(self.port, url[url.index("/") :], body))  # noqa: B023
            else:
                printed = self.start(step.command).finish()
            assert printed.splitlines() == step.output


def test_the_tests_of_the_guide_to_testing_pass(machine):
    """They need no variable."""
    (step,) = steps_in("docs/testing.md")
    for name, text in files_at(blocks_in("docs/testing.md")[-1]).items():
        (machine.folder / name).write_text(text)

    assert "2 passed" in machine.start("-m", *step.command.split()).finish()


def check_reports_outlast_a_worker(site, web):
    """Kill the worker that has reported last. After Ctrl+C, nothing is left running."""
    web.wait_for("report: 1 sold")
    ask = "import app, asyncio; print(asyncio.run(app.reports.last_run()).name)"
    said = site.machine.start("-c", ask, peers=site.peers).finish()
    os.kill(int(said.rpartition(":")[2]), signal.SIGKILL)
    until(lambda: post(site.port, "/seats/7G", '{"who": "Bob"}'))

    web.wait_for("report: 2 sold")
    web.interrupt()
    until(lambda: site.machine.server() is None and not site.machine.proxies())


def test_the_fastapi_application_works_as_typed(machine):
    """It never asks for a proxy, and gets none."""
    site, (start, *steps) = Site(machine), steps_in(GUIDE)
    web = site.start(start.command)
    site.follow(steps)

    assert not machine.proxies()
    check_reports_outlast_a_worker(site, web)


def test_the_django_project_works_as_typed(machine):
    """Its tests pass beside the running application, also under xdist, and leave its data alone."""
    site, (migrate, serve, work, *steps, test) = Site(machine), steps_in(DJANGO)
    site.start(migrate.command).finish()
    web, worker = site.start(serve.command), site.start(work.command)
    site.follow(steps)
    worker.wait_for("ticket: 7F for Ada")
    worker.kill()

    (machine.folder / "hall/tests.py").write_text(DJANGO_TEST_CASE)
    for options in ("", "-n 2"):
        tests = site.start(f"MULTIPAXOS_PEERS=localhost {test.command} {options}")
        assert "3 passed" in tests.finish()
    site.follow(steps[-1:])
    check_reports_outlast_a_worker(site, web)


@pytest.mark.parametrize(
    "command, module",
    [
        ("uvicorn app:app --reload --port 8000", "app.py"),
        ("python manage.py runserver 8000", "hall/jobs.py"),
    ],
)
def test_a_development_server_reloads(machine: Machine, command: str, module: str) -> None:
    """The new code reports, and finds the data of the old code."""
    site = Site(machine)
    if "manage.py" in command:
        site.start(steps_in(DJANGO)[0].command).finish()
    web = site.start(f"MULTIPAXOS_PEERS=localhost {command}")
    until(lambda: post(site.port, "/seats/7F", '{"who": "Ada"}'))
    web.wait_for("report: 1 sold")

    path = machine.folder / module
    path.write_text(path.read_text().replace('"report:"', '"news:"'))
    # Django misses a change that comes before its first look at a file.
    until(lambda: "eloading" in web.printed or path.touch())

    web.wait_for("news: 1 sold")
    web.interrupt()


# --------------------------------------------------------------------------------- the procedures


class Deployment:
    """Replicas with the guide's names. Each has a port on loopback in place of a host."""

    def __init__(self, machine: Machine, voters: int) -> None:
        self.machine = machine
        self.entries = {f"app-{n}": f"127.0.0.1:{machine.port()}" for n in range(5)}
        self.running: dict[str, Program] = {}
        self.deploy(voters, voters)
        self.wait_until_written("None")
        self.command("multipaxos set kept yes")

    def deploy(self, replicas: int, voters: int, **variables: str) -> None:
        """Run this many *replicas*, of which the first *voters* are listed."""
        peers = ",".join([*self.entries.values()][:voters])
        for name in [*self.entries][:replicas]:
            if name in self.running:
                self.running[name].kill()
            own = {"peers": peers, "me": self.entries[name], "state_dir": name, "secret": SECRET}
            self.running[name] = self.machine.start("-c", COUNTING, **own, **variables)

    def lose(self, *names: str) -> None:
        """Stop these replicas, and delete their volumes."""
        for name in names:
            self.running.pop(name).kill()
        for name in names:
            if self.machine.server(name):
                self.machine.kill_server(name)
            shutil.rmtree(self.machine.folder / name)

    def uid(self, name: str) -> str:
        """Return the name of the server of the replica *name*."""
        return read_entry(self.entries[name], name).uid

    def spelled(self, command: str) -> str:
        """Return *command* with the names that the servers have here."""
        return re.sub(r"app-\d", lambda name: self.uid(name[0]), command)

    def start(self, command: str) -> Program:
        """Start a *command* of the guide in the first replica."""
        return self.machine.start("-m", *self.spelled(command).split(), config="app-0/cluster.toml")

    def command(self, command: str) -> str:
        """Return what a *command* prints, which must succeed."""
        return self.start(command).finish()

    def follow(self, heading: str, only: str = "") -> None:
        """Type the commands that Compose runs below *heading*, with files for pipes."""
        typed = "\n".join(commands(OPERATE, heading, "compose"))
        for command, file in re.findall(r" (multipaxos [\w -]+)(?:[<>](\S+))?", typed):
            if re.search(only, command):
                self.command(command.replace(" - ", f" {file} "))

    def wait_until_written(self, kept: str = "yes") -> None:
        """Wait until each replica writes again, and reads the value that was *kept*."""
        for program in self.running.values():
            text = f"and read {kept}"
            program.wait_for(text, program.printed.count(text) + 1)

    def wait_until_serving(self, voters: int) -> None:
        """Wait until exactly the first *voters* are members, and serve."""
        uids = sorted(map(self.uid, [*self.entries][:voters]))

        def serving() -> list[str]:
            (status := self.start("multipaxos status")).process.wait()
            return sorted(re.findall(r"(?m)^(\S+) +serving", status.printed))

        until(lambda: serving() == uids)
        assert (
            sorted(re.findall(r"(?m)^(\S+) +a member", self.command("multipaxos members"))) == uids
        )
        self.wait_until_written()


def test_one_voter_grows_to_three_and_five_and_shrinks_to_one(machine: Machine) -> None:
    """The log prints the commands, and the servers of the removed voters end."""
    deployment = Deployment(machine, voters=1)

    deployment.deploy(3, voters=3)
    deployment.running["app-0"].wait_for(deployment.spelled("multipaxos members add app-2 --conf"))
    deployment.running["app-1"].wait_for(deployment.spelled("multipaxos members add app-1 --conf"))
    for name in ("app-1", "app-2"):
        deployment.command(f"multipaxos members add {name}")
    deployment.wait_until_serving(3)

    deployment.deploy(5, voters=5)
    deployment.running["app-0"].wait_for(deployment.spelled("multipaxos members add app-4"))
    deployment.follow("Add voters")
    deployment.wait_until_serving(5)

    deployment.deploy(5, voters=1)
    deployment.running["app-0"].wait_for(deployment.spelled("multipaxos members remove app-4"))
    deployment.wait_until_serving(5)
    deployment.follow("Remove voters")
    for name in ("app-2", "app-1"):
        deployment.command(f"multipaxos members remove {name}")
    for name in [*deployment.entries][1:]:
        deployment.running[name].wait_for("is neither on the list nor a member")
        assert machine.server(name) is None
    deployment.wait_until_serving(1)
    deployment.follow("Change the release")


def test_a_backup_is_restored_onto_empty_volumes(machine: Machine) -> None:
    """A replica that is only a client runs on, and follows the restored cluster."""
    deployment = Deployment(machine, voters=3)
    deployment.deploy(4, voters=3)
    deployment.wait_until_serving(3)
    deployment.follow("Back up")
    deployment.command("multipaxos set kept no")

    deployment.lose("app-0", "app-1", "app-2")
    deployment.deploy(3, voters=3, stopped="1")
    deployment.running["app-0"].wait_for("error: this replica runs no server: MULTIPAXOS_STOPPED")
    deployment.follow("Restore a backup")
    deployment.deploy(3, voters=3)

    deployment.wait_until_serving(3)
    until((machine.folder / "app-3/cluster.chains").exists)


def test_three_voters_return_after_two_volumes_are_lost(machine: Machine) -> None:
    """The log, the calls and status say what has happened, and how to go on."""
    deployment = Deployment(machine, voters=3)
    deployment.wait_until_serving(3)

    deployment.lose("app-1", "app-2")
    deployment.deploy(3, voters=3)
    for program in deployment.running.values():
        until(lambda: re.search("(?m)^server .* waiting cannot help", program.printed))  # noqa: B023
        until(lambda: re.search("(?m)^error: .* waiting cannot help", program.printed))  # noqa: B023
    assert "waiting cannot help" in deployment.command("multipaxos status")
    deployment.follow("When two of three volumes are lost", only="backup|recover")
    for name in ("app-1", "app-2"):
        deployment.running[name].wait_for("a restart alone would not help")
        for path in machine.folder.glob(f"{name}/{deployment.uid(name)}.*"):
            path.unlink()
    deployment.follow("When two of three volumes are lost", only="members add")

    deployment.wait_until_serving(3)
