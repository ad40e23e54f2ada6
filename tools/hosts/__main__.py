"""
Tests the operator's manual on Debian hosts in containers: ``python -m tools.hosts --help``.

A "play" runs some of the manual's procedures on new hosts, while a client keeps writing.
"""

import os
import shlex
import shutil
import sys
import time
from pathlib import Path

import click
from tools.hosts.django_units import check_units
from tools.hosts.machines import CHECKOUT, make_image
from tools.hosts.operator import Operator, log
from tools.hosts.steps import PLAYS

REQUIRED_PACKAGES = {
    "debootstrap": "debootstrap",
    "systemd-nspawn": "systemd-container",
    "ip": "iproute2",
    "ssh": "openssh-client",
}
BUILD = CHECKOUT / "build/hosts"
LISTING = "\n".join(f"{name}: {', '.join(steps)}" for name, steps in PLAYS.items())

hosts_argument = click.argument("hosts", nargs=-1, type=click.Choice([*"ABCDEFG"]))


@click.group()
@click.option("--cache", type=Path, default=BUILD, help="For the image and the wheels.")
@click.option("--folder", type=Path, default=BUILD, help="For the machines of one play at a time.")
@click.pass_context
def main(context: click.Context, cache: Path, folder: Path) -> None:
    """Try the manual on the hosts A to G, at 10.0.0.1 to 10.0.0.7 in a network of their own."""
    if os.geteuid() != 0 or not all(map(shutil.which, REQUIRED_PACKAGES)):
        sys.exit(f"This needs root, and: apt-get install {' '.join(REQUIRED_PACKAGES.values())}")
    for path in (cache, folder):
        path.mkdir(parents=True, exist_ok=True)
    context.obj = Operator(cache=cache.resolve(), folder=folder.resolve())


@main.command(epilog=f"\b\n{LISTING}")
@click.argument("play_name", type=click.Choice([*PLAYS]))
@click.option("--from", "first", metavar="STEP", help="Resume here.")
@click.option("--to", "last", metavar="STEP", help="Then pause.")
@click.pass_context
def play(context: click.Context, play_name: str, first: str | None, last: str | None) -> None:
    """Play the manual under a load. After a failure or a pause, the machines stay up."""
    operator: Operator = context.obj
    steps = PLAYS[play_name]
    names = [*steps]
    first, last = first or names[0], last or names[-1]
    if not {first, last} <= {*names}:
        raise click.UsageError(f"The steps of {play_name} are: {', '.join(names)}.")
    journals = operator.machine.folder / "journals"
    if first == names[0]:
        context.invoke(down)
        shutil.rmtree(journals, ignore_errors=True)
        make_image(operator.machine.cache)
    elif not operator.machine.is_on:
        sys.exit("There is no play to resume.")
    operator.prepare_machine()
    try:
        for name in names[names.index(first) : names.index(last) + 1]:
            log(f"======== {name}: {steps[name].__doc__}")
            since = time.time()
            steps[name](operator)
            operator.check_writes(since)
    finally:
        for host in operator.hosts.values():
            host.save_journal()
        log(f"The servers' journals are in {journals}.")
    if last == names[-1]:
        context.invoke(down)


@main.command()
@click.pass_context
def django(context: click.Context) -> None:
    """Stop the Django project's units while tasks run. After a failure, the machines stay up."""
    context.invoke(down)
    context.invoke(up, hosts=())
    check_units(context.obj)
    context.invoke(down)


@main.command()
@click.pass_obj
def image(operator: Operator) -> None:
    """Only fetch the system that all machines start from."""
    make_image(operator.machine.cache)


@main.command()
@hosts_argument
@click.pass_obj
def up(operator: Operator, hosts: tuple[str, ...]) -> None:
    """Boot the operator's machine and these hosts, or A, B and C. New ones are bare."""
    if not operator.machine.is_on:
        make_image(operator.machine.cache)
    operator.prepare_machine()
    operator.boot("".join(hosts) or "ABC")


@main.command()
@click.argument("line", required=False)
@click.pass_obj
def shell(operator: Operator, line: str | None) -> None:
    """Open a shell in the checkout on the operator's machine, or run LINE there."""
    if not operator.machine.is_on:
        sys.exit("The machines are not up.")
    command = operator.machine.ssh()
    if line:
        command.append(f"bash --login -c {shlex.quote(line)}")
    os.execvp(command[0], command)  # noqa: S606


@main.command()
@hosts_argument
@click.pass_obj
def cut(operator: Operator, hosts: tuple[str, ...]) -> None:
    """Cut the power of these hosts."""
    for name in hosts:
        operator.hosts[name].switch_off()


@main.command()
@hosts_argument
@click.pass_obj
def down(operator: Operator, hosts: tuple[str, ...]) -> None:
    """Destroy these hosts, or all machines. Their journals are kept."""
    for name in hosts or operator.hosts:
        operator.hosts[name].destroy()
    if not hosts:
        # This renames the root directory, so a half-deleted system can never be booted.
        operator.machine.destroy()
        shutil.rmtree(operator.machine.root.parent, ignore_errors=True)


main()
