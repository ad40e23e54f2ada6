"""Runs the applications and procedures of the guides to ``join``, exactly as documented."""

import os
import re
import shlex
import shutil
import signal
from collections.abc import Iterable

import pytest
from tests.docs.commands import ConsoleCommand, parse_console_block
from tests.docs.documents import blocks_in, files_defined_before
from tests.live.join_harness import SECRET, Host, Program, http_post, machine, poll_until
from tools.containers.manual import OPERATIONS_GUIDE, commands, django_project_files

from multipaxos.joining.peer_list import parse_entry

__all__ = ["machine"]

pytestmark = pytest.mark.live

JOIN_GUIDE = "docs/join.md"
DJANGO_GUIDE = "docs/django.md"
TESTING_GUIDE = "docs/testing.md"
WRITER_PROGRAM = """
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


def commands_in_guide(guide):
    """Return the commands that run the application of *guide*."""
    # A block's kind is the info string of its Markdown code fence.
    blocks = (block for block in blocks_in(guide) if block.kind == "console join")
    return [step for block in blocks for step in parse_console_block(block)]


# ------------------------------------------------------------------------------- the applications


class GuideProject:
    """The guides' files in a folder, with free ports in place of the documented ports."""

    def __init__(self, machine: Host, *, uses_celery: bool = True) -> None:
        self.machine = machine
        self.port = machine.free_port()
        self.peers = f"localhost:{machine.free_port()}"
        machine.start("-m", "django", "startproject", "hall", ".").finish()
        join_files = files_defined_before(blocks_in(JOIN_GUIDE)[-1])
        django_files = django_project_files(DJANGO_GUIDE, uses_celery=uses_celery)
        for name, text in (join_files | django_files).items():
            with (machine.folder / name).open("a" if name == "hall/settings.py" else "w") as file:
                file.write(text)

    def append(self, name: str, text: str) -> None:
        with (self.machine.folder / name).open("a") as file:
            file.write(f"\n{text}\n")

    def start(self, command: str, **variables: str) -> Program:
        program, *arguments = shlex.split(command.replace("8000", str(self.port)))
        if program == "MULTIPAXOS_PEERS=localhost":
            variables["peers"] = self.peers
            program, *arguments = arguments
        module = [] if program == "python" else ["-m", program]
        return self.machine.start(*module, *arguments, **variables)

    def run_steps(self, steps: Iterable[ConsoleCommand]) -> None:
        """Run the commands, and compare their output with the guide's."""
        for step in steps:
            if step.command.startswith("curl"):
                _, url, _, body = shlex.split(step.command)
                printed = poll_until(lambda: http_post(self.port, url[url.index("/") :], body))  # noqa: B023
            else:
                printed = self.start(step.command).finish()
            assert printed.splitlines() == step.output


def test_the_tests_of_the_guide_to_testing_pass(machine):
    (step,) = commands_in_guide(TESTING_GUIDE)
    for name, text in files_defined_before(blocks_in(TESTING_GUIDE)[-1]).items():
        (machine.folder / name).write_text(text)

    assert "2 passed" in machine.start("-m", *step.command.split()).finish()


def check_scheduled_job_survives_worker_kill(project, web):
    """Kill the worker that ran the last report. Also check that Ctrl+C leaves no process."""
    web.wait_for("report: 1 sold")
    last_runner_program = "import app, asyncio; print(asyncio.run(app.reports.last_run()).name)"
    output = project.machine.start("-c", last_runner_program, peers=project.peers).finish()
    os.kill(int(output.rpartition(":")[2]), signal.SIGKILL)
    poll_until(lambda: http_post(project.port, "/seats/7G", '{"who": "Bob"}'))

    web.wait_for("report: 2 sold")
    web.interrupt()
    poll_until(lambda: project.machine.server_pid() is None and not project.machine.proxy_pids())


def test_the_fastapi_application_works_as_documented(machine):
    project = GuideProject(machine)
    start, *steps = commands_in_guide(JOIN_GUIDE)
    web = project.start(start.command)
    project.run_steps(steps)

    assert not machine.proxy_pids()
    check_scheduled_job_survives_worker_kill(project, web)


def test_the_django_project_works_as_documented(machine):
    check_django_project(machine, uses_celery=True)


def check_django_project(machine, *, uses_celery):
    """The project's own tests run beside the live application, and must not touch its data."""
    project = GuideProject(machine, uses_celery=uses_celery)
    all_steps = commands_in_guide(DJANGO_GUIDE)
    (work,) = (step for step in all_steps if " celery " in step.command)
    migrate, serve, *steps, test = (step for step in all_steps if step is not work)
    project.start(migrate.command, peers=project.peers).finish()
    web = project.start(serve.command)
    worker = project.start(work.command) if uses_celery else web
    project.run_steps(steps)
    worker.wait_for("ticket: 7F for Ada")
    if uses_celery:
        worker.kill()

    assert "OK" in project.start(test.command, peers=project.peers).finish()
    project.run_steps(steps[-1:])
    check_scheduled_job_survives_worker_kill(project, web)


@pytest.mark.release
@pytest.mark.parametrize(
    "command, module",
    [
        ("uvicorn app:app --reload --port 8000", "app.py"),
        ("python manage.py runserver 8000", "hall/schedules.py"),
    ],
)
def test_a_development_server_reloads(machine: Host, command: str, module: str) -> None:
    project = GuideProject(machine)
    if "manage.py" in command:
        project.start(commands_in_guide(DJANGO_GUIDE)[0].command).finish()
    web = project.start(f"MULTIPAXOS_PEERS=localhost {command}")
    poll_until(lambda: http_post(project.port, "/seats/7F", '{"who": "Ada"}'))
    web.wait_for("report: 1 sold")

    path = machine.folder / module
    path.write_text(path.read_text().replace('"report:"', '"news:"'))
    # Django misses a change that is made before it first polls the file.
    poll_until(lambda: "eloading" in web.printed or path.touch())

    web.wait_for("news: 1 sold")
    web.interrupt()


# --------------------------------------------------------------------------------- the procedures


class Deployment:
    """Replicas with the guide's names. Each has a port on loopback in place of a host."""

    def __init__(self, machine: Host, voters: int) -> None:
        self.machine = machine
        self.addresses = {f"app-{n}": f"127.0.0.1:{machine.free_port()}" for n in range(5)}
        self.running: dict[str, Program] = {}
        self.deploy(voters, voters)
        self.wait_until_written("None")
        self.run_command("multipaxos set kept yes")

    def deploy(self, replicas: int, voters: int, **variables: str) -> None:
        """Run this many *replicas*, of which the first *voters* are listed."""
        peers = ",".join([*self.addresses.values()][:voters])
        for name in [*self.addresses][:replicas]:
            if name in self.running:
                self.running[name].kill()
            replica_variables = {
                "peers": peers,
                "me": self.addresses[name],
                "state_dir": name,
                "secret": SECRET,
            }
            self.running[name] = self.machine.start(
                "-c", WRITER_PROGRAM, **replica_variables, **variables
            )

    def destroy_replicas(self, *names: str) -> None:
        """Stop these replicas, and delete their volumes."""
        for name in names:
            self.running.pop(name).kill()
        for name in names:
            if self.machine.server_pid(name):
                self.machine.kill_server(name)
            shutil.rmtree(self.machine.folder / name)

    def uid(self, name: str) -> str:
        """Return the name of the server of the replica *name*."""
        return parse_entry(self.addresses[name], name).uid

    def substitute_uids(self, command: str) -> str:
        """Replace the guide's server names in *command* with those of this deployment."""
        return re.sub(r"app-\d", lambda name: self.uid(name[0]), command)

    def start(self, command: str) -> Program:
        """Start a *command* of the guide in the first replica."""
        return self.machine.start(
            "-m", *self.substitute_uids(command).split(), config="app-0/cluster.toml"
        )

    def run_command(self, command: str) -> str:
        """Return what a *command* prints, which must succeed."""
        return self.start(command).finish()

    def run_guide_section(self, heading: str, only: str = "") -> None:
        """Run the Compose commands under *heading* that match *only*, with files for pipes."""
        script = "\n".join(commands(OPERATIONS_GUIDE, heading, "compose"))
        # This skips "mv", so a backup gets its final name at once.
        script = script.replace(".partial", ".backup")
        for command, file in re.findall(r" (multipaxos [\w -]+)(?:[<>](\S+))?", script):
            if re.search(only, command):
                self.run_command(command.replace(" - ", f" {file} "))

    def wait_until_written(self, expected_value: str = "yes") -> None:
        """Wait until each replica writes again, and reads *expected_value*."""
        for program in self.running.values():
            text = f"and read {expected_value}"
            program.wait_for(text, program.printed.count(text) + 1)

    def wait_until_serving(self, voters: int) -> None:
        """Wait until exactly the first *voters* are members, and serve."""
        uids = sorted(map(self.uid, [*self.addresses][:voters]))

        def serving_uids() -> list[str]:
            (status := self.start("multipaxos status")).process.wait()
            return sorted(re.findall(r"(?m)^(\S+) +serving", status.printed))

        poll_until(lambda: serving_uids() == uids)
        members_output = self.run_command("multipaxos members")
        assert sorted(re.findall(r"(?m)^(\S+) +a member", members_output)) == uids
        self.wait_until_written()


@pytest.mark.release
def test_one_voter_grows_to_three_and_five_and_shrinks_to_one(machine: Host) -> None:
    deployment = Deployment(machine, voters=1)

    deployment.deploy(3, voters=3)
    deployment.running["app-0"].wait_for(
        deployment.substitute_uids("multipaxos members add app-2 --conf")
    )
    deployment.running["app-1"].wait_for(
        deployment.substitute_uids("multipaxos members add app-1 --conf")
    )
    for name in ("app-1", "app-2"):
        deployment.run_command(f"multipaxos members add {name}")
    deployment.wait_until_serving(3)

    deployment.deploy(5, voters=5)
    deployment.running["app-0"].wait_for(deployment.substitute_uids("multipaxos members add app-4"))
    deployment.run_guide_section("Add voters")
    deployment.wait_until_serving(5)

    deployment.deploy(5, voters=1)
    deployment.running["app-0"].wait_for(
        deployment.substitute_uids("multipaxos members remove app-4")
    )
    deployment.wait_until_serving(5)
    deployment.run_guide_section("Remove voters")
    for name in ("app-2", "app-1"):
        deployment.run_command(f"multipaxos members remove {name}")
    for name in [*deployment.addresses][1:]:
        deployment.running[name].wait_for("is neither on the list nor a member")
        assert machine.server_pid(name) is None
    deployment.wait_until_serving(1)
    deployment.run_guide_section("Change the release")


@pytest.mark.release
def test_a_backup_is_restored_onto_empty_volumes(machine: Host) -> None:
    """Replica app-3 is only a client. It keeps running, and must follow the restored cluster."""
    deployment = Deployment(machine, voters=3)
    deployment.deploy(4, voters=3)
    deployment.wait_until_serving(3)
    deployment.run_guide_section("Back up")
    deployment.run_command("multipaxos set kept no")

    deployment.destroy_replicas("app-0", "app-1", "app-2")
    deployment.deploy(3, voters=3, stopped="1")  # The replicas start no servers.
    deployment.running["app-0"].wait_for("error: this replica runs no server: MULTIPAXOS_STOPPED")
    deployment.run_guide_section("Restore a backup")
    deployment.deploy(3, voters=3)

    deployment.wait_until_serving(3)
    # In this file, a client records that a new chain has replaced the old one.
    poll_until((machine.folder / "app-3/cluster.chains").exists)


@pytest.mark.release
def test_three_voters_return_after_two_volumes_are_lost(machine: Host) -> None:
    deployment = Deployment(machine, voters=3)
    deployment.wait_until_serving(3)

    deployment.destroy_replicas("app-1", "app-2")
    deployment.deploy(3, voters=3)
    for program in deployment.running.values():
        poll_until(lambda: re.search("(?m)^server .* waiting cannot help", program.printed))  # noqa: B023
        poll_until(lambda: re.search("(?m)^error: .* waiting cannot help", program.printed))  # noqa: B023
    assert "waiting cannot help" in deployment.run_command("multipaxos status")
    # "recover" forces a new cluster from the surviving server.
    deployment.run_guide_section("When two of three volumes are lost", only="backup|recover")
    for name in ("app-1", "app-2"):
        deployment.running[name].wait_for("a restart alone would not help")
        for path in machine.folder.glob(f"{name}/{deployment.uid(name)}.*"):
            path.unlink()
    deployment.run_guide_section("When two of three volumes are lost", only="members add")

    deployment.wait_until_serving(3)
