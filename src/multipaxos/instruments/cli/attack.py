"""``multipaxos attack``: run your own server, in any language, under faults."""

import sys
from typing import Any

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import (
    file_option,
    number_option,
    option,
    refuse_options,
    seconds_option,
)
from multipaxos.instruments.cli.options import PAGE_OPTIONS, port_option

DRAWING = ("workload", "nodes", "faults", "seconds")
"""The options that a milestone or a saved run settles by itself."""


@click.command(
    short_help="Attack a server that you wrote, in any language.",
    context_settings={"allow_interspersed_args": False},
)
@click.argument("command", metavar="-- COMMAND...", nargs=-1, type=click.UNPROCESSED)
@number_option(
    "--milestone",
    within=(1, 6),
    help="Check milestone N of the course, which sets the workload and the faults.",
)
@option(
    "--workload",
    type=click.Choice(["lin-kv", "consensus", "log"]),
    default="lin-kv",
    help="What the clients ask for.",
)
@number_option(
    "--nodes",
    within=(1, 9),
    help="The number of nodes. Default: 3 in real time, 3 to 5 in lockstep.",
)
@click.option(
    "--faults",
    metavar="LIST",
    help="none, or some of delay,loss,duplicates,partitions,pauses,crashes,retries. Default: all "
    "but retries. Restarts need lockstep.",
)
@click.option("--seed", metavar="TEXT", default="1", help="Draw other runs. Default: 1.")
@number_option(
    "--runs",
    within=(1, 10**9),
    help="The number of runs. Default: 300 in lockstep, 1 in real time, or the milestone's.",
)
@seconds_option(
    "--seconds",
    help="How long the clients of a run ask under faults. Default: 50 in real time, at most 3 in "
    "lockstep.",
)
@seconds_option(
    "--timeout",
    "timeout_seconds",
    default=10.0,
    help="How long a node may take to start, or for one event. Default: 10.",
)
@file_option(
    "--replay", "replay_path", help="Play the run in FILE again. A failure is saved as attack.json."
)
@click.option(
    "--lab", is_flag=True, help="Then step through the failure, or a run, in the browser."
)
@port_option(default=0, help="The lab's port on 127.0.0.1. Default: a free one.")
@click.option("--no-browser", is_flag=True, help="Print the lab's URL without opening a browser.")
def attack(command: tuple[str, ...], **options: Any) -> None:
    """
    Run COMMAND as each node of a cluster, inject faults, and check what the clients see.

    The nodes speak Maelstrom's protocol: JSON lines on standard input and output. A node that was
    written for Maelstrom runs in real time. One that opts in to lockstep runs in virtual time and
    also crashes; its runs repeat, and a failure is shrunk to a few steps.

    COMMAND runs unconfined, with all your rights. Attack only programs that you trust.

    Exit code 0: no rule was broken. Exit code 1: one was, or the program misbehaved. Exit code 2:
    the command is invalid or cannot be started. Exit code 4: a history was too hard to check.
    """
    from multipaxos.instruments.cli.attack_run import run_attack

    if not command:
        raise BadInputError("Name the program to attack: multipaxos attack -- python server.py")
    if not options["lab"]:
        refuse_options(PAGE_OPTIONS, "{option} is for the lab: add --lab.")
    beside = "{option} does not go with %s: leave out one of the two."
    if options["replay_path"] is not None:
        refuse_options((*DRAWING, "milestone", "seed", "runs"), beside % "--replay")
    elif options["milestone"] is not None:
        refuse_options(DRAWING, beside % "--milestone")
    sys.exit(run_attack(command, options))
