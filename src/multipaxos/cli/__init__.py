"""The commands: ``multipaxos --help`` lists them, and most have a file with their name."""

import click

from multipaxos.cli.entry import Commands

__all__ = ["main"]

NAMES = {
    "multipaxos.cli.values": ("set", "get", "cas", "delete", "execute"),
    "multipaxos.cli": (
        "server",
        "client",
        "watch",
        "lock",
        "locks",
        "shell",
        "status",
        "history",
        "members",
        "rules",
        "upgrade",
        "handover",
        "recover",
        "keygen",
        "users",
        "backup",
        "inspect",
        "restore",
    ),
    "multipaxos.instruments.cli": (
        "cluster",
        "demo",
        "example",
        "simulate",
        "explore",
        "practice",
        "attack",
        "course",
        "lab",
        "diagram",
        "conform",
        "linearizable",
        "bugs",
        "bench",
    ),
}
"""The commands by module. Nothing else in the product refers to the instruments."""


@click.group(cls=Commands, names=NAMES, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="multipaxos")
def main() -> None:
    """Multi-Paxos: servers that keep one replicated value in agreement."""
