"""The ``multipaxos`` program and its table of subcommands, most of which have their own module."""

import click

from multipaxos.cli.framework.entry_point import LazyCommandGroup

__all__ = ["main"]


CLI = "multipaxos.cli"
VALUES = "multipaxos.cli.values"
INSTRUMENTS = "multipaxos.instruments.cli"
"""The tools for teaching and testing. This is the only place where the service refers to them."""
DEPLOYMENT = "multipaxos.cli.deployment"


SECTIONS = {
    "For users, to work with a cluster's data": {
        # "The value" is a single register that clients address without a key.
        "get": (VALUES, "Read the value, or the value of a key."),
        "set": (VALUES, "Set the value, or the value of a key."),
        "cas": (VALUES, "Set the value if the current one is as expected."),
        "delete": (VALUES, "Delete keys."),
        "execute": (VALUES, "Execute any command, such as INCR or KEYS."),
        "watch": (CLI, "Print each new value, until Ctrl+C."),
        "lock": (CLI, "Run a command while holding a lock."),
        "locks": (CLI, "Show who holds which lock, and who waits."),
        # A schedule is a distributed cron job.
        "schedules": (CLI, "Show each schedule's next run, and how its last run ended."),
        "queues": (CLI, "Show the queues of jobs; retry or delete failed items."),
        "shell": (CLI, "Type commands at a prompt, or pipe them in."),
        "history": (CLI, "Show the newest entries of the shared log."),
        "client": (CLI, "Propose a value, and wait until it is chosen."),
        "proxy": (CLI, "Give Redis clients one address that survives failovers."),
        "valkey": (CLI, "Run a Valkey whose acknowledged writes survive a failover."),
        "cluster": (INSTRUMENTS, "Run a whole cluster on this machine."),
    },
    "For operators, to run a cluster": {
        "setup": (DEPLOYMENT, "Make the files of a secured cluster, or change them."),
        "install": (DEPLOYMENT, "Bring the hosts up to date with those files."),
        "server": (CLI, "Run one server until Ctrl+C."),
        "status": (CLI, "Show the state of each server."),
        # A joined replica is an application instance that runs a server with multipaxos.join().
        "ready": (CLI, "Tell whether a rollout may continue past this joined replica."),
        "users": (CLI, "Show or edit the users, their passwords and their rights."),
        "keygen": (CLI, "Create or rotate the key that authenticates a cluster's servers."),
        "members": (CLI, "Show the members, or change them."),
        "handover": (CLI, "Make another server the master, without a gap in service."),
        "rules": (CLI, "Show the rules that all servers share, or change one."),
        "upgrade": (CLI, "Show how far an upgrade is, or make it final."),
        "migrate": (CLI, "Copy the data of a Redis into a cluster, or back."),
        "backup": (CLI, "Copy the state of a running cluster into a file."),
        "inspect": (CLI, "Describe and verify a backup."),
        "restore": (CLI, "Start a new cluster from a backup."),
        "recover": (CLI, "Continue with one server after a majority is lost for good."),
        "bench": (INSTRUMENTS, "Measure how fast the servers are."),
    },
    "For learners, to watch, write and break Paxos": {
        "demo": (INSTRUMENTS, "Watch three servers agree, fail and recover."),
        "lab": (INSTRUMENTS, "Step through runs in the browser, and change them."),
        # The example is a minimal multi-Paxos server. An attack is a test with injected faults.
        "example": (INSTRUMENTS, "Write a copy of the small example, to run and change."),
        "practice": (INSTRUMENTS, "Write a part of Paxos yourself, and test it under attack."),
        "course": (INSTRUMENTS, "Write your own multi-Paxos in six milestones, or grade a class."),
        "attack": (INSTRUMENTS, "Attack a server that you wrote, in any language."),
        "simulate": (INSTRUMENTS, "Run whole clusters in virtual time, under faults from a seed."),
        "explore": (INSTRUMENTS, "Explore every order of events of a small run."),
        "bugs": (INSTRUMENTS, "List the bugs that can be switched on, or describe one."),
        "diagram": (INSTRUMENTS, "Draw the space-time diagram of a trace."),
        "conform": (INSTRUMENTS, "Check the traces of a cluster against the invariants."),
        "linearizable": (INSTRUMENTS, "Check whether a history of calls is linearizable."),
    },
}
"""Each command's module or package, and its summary, by section of the help."""


@click.group(
    cls=LazyCommandGroup,
    sections=SECTIONS,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="multipaxos")
def main() -> None:
    """
    Multi-Paxos to learn from, and a replicated service to rely on.

    The service gives a Python program a leader, locks, shared objects and a Redis.

    \b
    To learn Paxos, start with one of these:
      multipaxos demo           Watch three servers agree, fail and recover.
      multipaxos lab            Learn Paxos from pictures, in your browser.
      multipaxos example paxos  Get the small example, to read, run and change.

    \b
    A Python program needs no command, because it starts its own server:
      import multipaxos
      store = multipaxos.join("localhost")  # See help(multipaxos.join).
    """  # noqa: D301 - click does not rewrap a paragraph that follows a backspace
