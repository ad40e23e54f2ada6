"""
Checks that the state machines are deterministic across Python versions and environments.

It installs the project for each interpreter, with wheels only, so each gets the map that its users
get. It replays the same random links with each, and compares digests, states and results. Then it
runs real servers on the first interpreter beside each of the others.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from random import Random

import click
from tools.fuzz.command_generator import LOOKALIKES, NEW_CHARACTERS
from tools.fuzz.mixed_cluster import check_mixed_cluster
from tools.fuzz.sessions import Mutator

from multipaxos.instruments.simulation.workloads.redis.command_generator import NOW_MILLISECONDS
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.arguments import bind_to_database, decode_command
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.keyed_machine import COMMANDS
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.keyspace.recipe_formats import legacy_lock_value
from multipaxos.machines.pipelines import pack_conditional_transaction, pack_pipeline
from multipaxos.machines.state_machine import Command
from multipaxos.machines.version_gates import NEWEST_VERSION

ROOT = Path(__file__).parents[2]
LINKS_PER_CHAIN = 150
CHARACTERS = (*NEW_CHARACTERS, *LOOKALIKES.values(), "\xe9", "\x85", "\x1c", "\ufffe")
ENVIRONMENTS = (
    {"PYTHONHASHSEED": "1", "LC_ALL": "C.UTF-8"},
    {"PYTHONHASHSEED": "2", "LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONINTMAXSTRDIGITS": "640"},
)
"""The interpreters alternate between these environments."""
DESCRIBE_MAP = (
    "from multipaxos import Map; print('multipaxos' if hasattr(Map, '_trie') else 'immutables')"
)
_MACHINE = PipelinedMachine(Dictionary())


def _unicode_sensitive_commands(character: str) -> list[list[Command]]:
    """
    Return command sequences that classify or hash *character*.

    STAMP (version stamps), TIE (attached keys), LOCK and ACQUIRE are extensions to Redis.
    """
    return [
        [("FLUSHALL",), ("SET", character), ("GET",)],
        [("SET", "a", "1"), ("STAMP", "a", character)],
        [("SET", character, "1", "EX", "9"), ("SET", "a", "1"), ("TIE", "a", character, "1")],
        [("SET", "a", legacy_lock_value(character)), ("LOCK", "a", "q", "q/x:1", "1", "9000")],
        [("SET", "q", f"x:1{character}y:2 "), ("ACQUIRE", "a", "q", "q/x:1", "1", "9000")],
        [
            ("FLUSHALL",),
            ("SETRANGE", "~", str(MIB - 150), "x"),
            ("SET", "a", f"{character}is_err"),
            ("DEL", "~"),
        ],
    ]


def _requests(rng: Random) -> Iterator[Command]:
    """Yield requests as a server would propose them, and invalid ones too."""
    mutator = Mutator(rng)
    while True:
        if rng.random() < 0.1:
            yield from rng.choice(_unicode_sensitive_commands(rng.choice(CHARACTERS)))
        database = rng.choice((0, 0, 0, 1))
        commands = []
        for _, (name, *arguments) in mutator.new_steps():
            if name.decode("latin-1") in COMMANDS:
                command = decode_command(_MACHINE, name.decode(), arguments)
                command = _MACHINE.dated(command, NOW_MILLISECONDS)
                commands.append(bind_to_database(_MACHINE, command, database))
        if commands:
            as_pipeline = [pack_pipeline(commands, reads=False)]
            as_transaction = [pack_conditional_transaction([], commands)]
            yield from rng.choice((commands, as_pipeline, as_transaction, as_pipeline))


def links(seed: int, version: int) -> Iterator[str]:
    """Yield random chains for a state machine *version*, as input to tests/commands/replay.py."""
    rng = Random(seed)
    while True:
        kind = rng.choice(("register", "dictionary"))
        yield json.dumps({"machine": kind, "version": version, "quota_mib": 1})
        for request in islice(_requests(rng), LINKS_PER_CHAIN):
            yield json.dumps([rng.choice((0, 0, 300, 10**6)), *request])


def _install(uv: str, python: str, folder: Path) -> str:
    """Install the project for *python* in a new environment in *folder*; return its program."""
    options = ["--quiet", "--system-certs"]
    program = str(folder / "bin/python")
    for command in (
        [uv, "venv", *options, "--clear", "--no-project", f"--python={python}", str(folder)],
        [uv, "pip", "install", *options, f"--python={program}", "--only-binary=:all:", "-e", "."],
    ):
        subprocess.run(command, cwd=ROOT, check=True)  # noqa: S603 - the programs that were asked for
    description = subprocess.check_output([program, "-c", DESCRIBE_MAP], text=True)  # noqa: S603
    print(f"{python} uses the map of {description.strip()}", flush=True)
    return program


def _checksums(program: str, path: Path, environment: dict[str, str]) -> list[str]:
    return subprocess.check_output(  # noqa: S603
        [program, "-m", "tests.commands.replay", str(path)],
        cwd=ROOT,
        env={**os.environ, **environment},
        text=True,
    ).split()


@click.command(context_settings={"show_default": True})
@click.option("--uv", default="uv", help="The program that finds or fetches each Python.")
@click.option("--lines", default=50_000, help="About how many links to replay.")
@click.option("--seed", default=0, help="Draws the links.")
@click.option("--version", default=NEWEST_VERSION, help="The version of the machines.")
@click.argument("pythons", nargs=-1, required=True)
def main(*, uv: str, lines: int, seed: int, version: int, pythons: Sequence[str]) -> None:
    """Compare PYTHONS, each a version or a program. The exit code is 1 if anything differs."""
    programs = [
        _install(uv, python, ROOT / f"build/pythons/{index}-{Path(python).name}")
        for index, python in enumerate(pythons)
    ]
    path = ROOT / "build/links.jsonl"
    path.write_text("".join(f"{line}\n" for line in islice(links(seed, version), lines)))
    checksum_lists = [
        _checksums(program, path, ENVIRONMENTS[index % len(ENVIRONMENTS)])
        for index, program in enumerate(programs)
    ]
    replayed = [line for line in path.read_text().splitlines() if line.startswith("[")]
    for link, *checksums in zip(replayed, *checksum_lists, strict=True):
        if len({*checksums}) > 1:
            sys.exit(f"{dict(zip(pythons, checksums, strict=True))} after {link[:1000]}")
    print(f"{len(replayed)} links lead to the same with {', '.join(pythons)}")
    for python, program in zip(pythons[1:], programs[1:], strict=True):
        for finding in check_mixed_cluster(programs[0], program, seed):
            print(f"{pythons[0]} and {python}: {finding}", flush=True)


if __name__ == "__main__":
    main()
