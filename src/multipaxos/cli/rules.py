"""``multipaxos rules``: show and change the settings that all servers share."""

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.members import ask_chain, force_option
from multipaxos.cli.output import table_lines
from multipaxos.cli.printing import tell
from multipaxos.cli.statuses import answered, ask_everybody
from multipaxos.cli.targets import Targets, client_options
from multipaxos.trace import printable

DIGITS_MAX = 9


@click.command()
@click.argument("change", metavar="[set]", required=False)
@click.argument("words", metavar="[NAME VALUE]", nargs=-1)
@force_option
@client_options
def rules(targets: Targets, change: str | None, words: tuple[str, ...], force: bool) -> None:
    """
    Show the cluster's rules: the settings that all servers must share.

    "set NAME VALUE" changes one for all servers at once. The values in a server's configuration
    count only at the cluster's first start.

    Exit code 0: done. Exit code 1: the servers refused, or none answered. Exit code 2: the command
    is invalid.
    """
    match change, words:
        case None, ():
            found = ask_chain(targets, lambda value: value.rules(), is_read=True)
            lines = table_lines(list(found.items()))
            tell(targets, "\n".join(lines), done="The rules were read", **found)
        case "set", (name, text):
            if not (text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX):
                raise BadInputError(f'A rule is a whole number, not "{printable(text)}".')
            number = int(text)
            if name == "machine_version" and not force:
                _check_versions(targets, number)
            link = ask_chain(targets, lambda value: value.set_rule(name, number, force=force))
            said = f"{name} is {number} after link {link}"
            tell(targets, f"done: {said}", done=said, link=link, name=name, value=number)
        case _:
            typed = printable(" ".join([change or "", *words]))
            raise BadInputError(f"Use 'rules' or 'rules set NAME VALUE', not 'rules {typed}'.")


def _check_versions(targets: Targets, version: int) -> None:
    """Refuse a *version* of the state machine that some server's program does not have."""
    _, found = ask_everybody(targets)
    lacking = [
        f"{uid} has only up to {status['machine_version']}"
        for uid, status in answered(found).items()
        if status["machine_version"] < version
    ]
    if lacking:
        raise BadInputError(
            f"Not every server has version {version} of the state machine: {'; '.join(lacking)}. "
            "Upgrade these servers first, or remove them."
        )
