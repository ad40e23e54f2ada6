"""The commands: ``multipaxos --help`` lists them, and most have a file with their name."""

import click

from multipaxos.cli.entry import Commands

__all__ = ["main"]


def _in(home: str, names: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), home)


SECTIONS = {
    "For users, to work with a cluster's data": (
        _in("multipaxos.cli.values", "get set cas delete execute")
        | _in("multipaxos.cli", "watch lock locks shell history client")
        | _in("multipaxos.instruments.cli", "cluster")
    ),
    "For operators, to run a cluster": (
        _in("multipaxos.cli", "setup server status users keygen members handover rules upgrade")
        | _in("multipaxos.cli", "backup inspect restore recover")
        | _in("multipaxos.instruments.cli", "bench")
    ),
    "For learners, to watch, write and break Paxos": (
        _in("multipaxos.instruments.cli", "demo lab example practice course attack simulate")
        | _in("multipaxos.instruments.cli", "explore bugs diagram conform linearizable")
    ),
}
"""The commands and their modules. Nothing else in the product refers to the instruments."""


@click.group(
    cls=Commands, sections=SECTIONS, context_settings={"help_option_names": ["-h", "--help"]}
)
@click.version_option(package_name="multipaxos")
def main() -> None:
    """Multi-Paxos: servers that keep one replicated value in agreement."""
