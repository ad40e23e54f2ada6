"""Validates and runs the shell commands that the manual shows, for the documentation tests."""

import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import chdir
from dataclasses import dataclass, field
from pathlib import Path

import click
from click.testing import CliRunner
from tests.docs.documents import ROOT, Block, files_defined_before

from multipaxos.cli import main

_CONTEXT = click.Context(main, **main.context_settings)
SUBCOMMANDS = {
    name: command
    for name in main.list_commands(_CONTEXT)
    if (command := main.get_command(_CONTEXT, name)) is not None
}
"""All commands of ``multipaxos``, by name."""

KILL = re.compile(r"kill -(?P<signal>9|INT) (?P<process>\d+)( +#.*)?")
"""Matches a command that stops a server by its process id."""

REDIS_CLI = re.compile(r"redis-cli -p (?P<port>\d+) (?P<rest>.+)")
"""Matches a command that sends a request with ``redis-cli``."""

REMOVE = re.compile(r"rm (?P<pattern>state/\w+\.\*)")
"""Matches a command that deletes a server's state files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleCommand:
    """A command of a console block, and the lines that it prints there."""

    command: str
    output: list[str] = field(default_factory=list)


def parse_console_block(block: Block) -> Iterator[ConsoleCommand]:
    """Yield the commands of a console *block*."""
    step: ConsoleCommand | None = None
    for line in block.text.splitlines():
        if line.startswith("$ "):
            if step is not None:
                yield step
            step = ConsoleCommand(command=line.removeprefix("$ "))
        else:
            assert step is not None, f"{block.location}: output without a command"
            step.output.append(line)
    assert step is not None, f"{block.location}: no line begins with $"
    yield step


def multipaxos_arguments(command: str) -> list[str] | None:
    """Return the arguments that *command* gives to ``multipaxos``; None for another program."""
    match shlex.split(command, comments=True):
        case ["multipaxos" | ".venv/bin/multipaxos", *arguments] | [
            "python",
            "-m",
            "multipaxos",
            *arguments,
        ]:
            return arguments
        case _:
            return None


def assert_valid_command_line(command: str) -> None:
    """Assert that *command* is valid for our command line parser, without running it."""
    if command == "echo $?" or KILL.fullmatch(command) or REMOVE.fullmatch(command):
        return
    if shlex.split(command)[0] == "redis-cli":
        assert REDIS_CLI.match(command), f"{command}: the port tells which server is meant"
        return
    arguments = multipaxos_arguments(command)
    assert arguments, f"{command!r} is no command that the tests know"
    name, *rest = arguments
    assert name in SUBCOMMANDS, f"{name!r} is no command"
    try:
        SUBCOMMANDS[name].make_context(name, list(rest), _CONTEXT)  # Click consumes the list.
    except click.exceptions.Exit:
        assert {"--help", "-h"} & set(rest), command
    except click.ClickException as error:
        raise AssertionError(f"{command}: {error.format_message()}") from error


def check_shell(command: str) -> None:  # noqa: C901 - a case for each program
    """Assert that the files, make targets and options that *command* names exist."""
    match shlex.split(command, comments=True):
        case ["make", target, *variables]:
            makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
            assert re.search(rf"^{re.escape(target)}:", makefile, re.MULTILINE), command
            for variable in variables:
                name = variable.partition("=")[0]
                assert f"$({name})" in makefile, f"{command}: nothing uses {name}"
        case ["python3", "-m", "venv", _] | [
            "openssl" | "scp" | "ssh" | "export" | "(for" | "mv" | "cp" | "rm" | "sleep",
            *_,
        ]:
            pass  # tests/tls and tools/hosts run the instructions for certificates and deployment.
        case ["kubectl" | "install", *_] | [".venv/bin/pip", "download", *_]:
            pass  # tests/cli looks for the files that they name.
        case [str(pip), "install", str(requirement)] if Path(pip).name == "pip":
            check_requirement(requirement)
        case [".venv/bin/multipaxos" | "multipaxos" | "/opt/patroni/bin/multipaxos", *_]:
            assert_valid_command_line(command.removeprefix("/opt/patroni/bin/"))
        case ["/opt/patroni/bin/patroni" | "/opt/patroni/bin/patronictl", *_]:
            pass  # tests/live runs them.
        case [".venv/bin/python", "-m", str(module), *_]:
            path = ROOT.joinpath(*module.split("."))
            assert (path / "__main__.py").exists() or path.with_suffix(".py").exists(), command
        case [".venv/bin/python", str(script), *_]:
            assert (ROOT / script).exists(), command
        case [".venv/bin/pytest", *arguments]:
            check_pytest(arguments)
        case ["docker", "compose", "--file", file, *_]:
            assert (ROOT / file).exists(), file
        case _:
            raise AssertionError(f"{command!r} is no command that the tests know")


def check_requirement(requirement: str) -> None:
    """Assert that a pip *requirement* (folder, git URL or wheel) names one of our distributions."""
    projects = {
        path.parent: tomllib.loads(path.read_text(encoding="utf-8"))["project"]
        for path in (ROOT / "pyproject.toml", *ROOT.glob("packaging/*/pyproject.toml"))
    }
    match = re.fullmatch(
        r"(\S+?)(?:\[(\w+)\])?( @ git\+[^#]+(?:#subdirectory=(.+))?)?", requirement
    )
    assert match, requirement
    name, extra, url, subdirectory = match.groups()
    if name.endswith(".whl"):
        wheels = {
            f"{metadata['name'].replace('-', '_')}-{metadata['version']}-py3-none-any.whl": metadata
            for metadata in projects.values()
        }
        project = wheels[Path(name).name]
    else:
        project = projects[ROOT / ((subdirectory or "") if url else name)]
        assert not url or project["name"] == name, requirement
    assert extra is None or extra in project["optional-dependencies"], requirement


def check_pytest(arguments: list[str]) -> None:
    """Assert that the paths and options among pytest's *arguments* exist."""
    options = iter(arguments)
    for option in options:
        if option in ("-m", "-k"):
            assert next(options, None), f"{option} needs an expression"
        elif option.startswith("--"):
            conftests = [
                path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("conftest.py")
            ]
            assert any(f'"{option}"' in text for text in conftests), f"no test knows {option}"
        else:
            assert (ROOT / option).exists(), option


def run_in_process(block: Block, directory: Path) -> str:
    """
    Run the commands of *block*, none of which needs a server, and return the transcript.

    They run in this process to save import time. Only the files that the document tells the reader
    to create are imported again.
    """
    for name, text in files_defined_before(block).items():
        (directory / name).write_text(text, encoding="utf-8")
        sys.modules.pop(Path(name).stem, None)
    terminal = CliRunner(env=environment(directory) | {"FORCE_COLOR": None})
    exit_code = 0
    session: list[str] = []
    for step in parse_console_block(block):
        session.append(f"$ {step.command}")
        if step.command == "echo $?":
            session.append(str(exit_code))
        else:
            with chdir(directory):
                result = terminal.invoke(main, multipaxos_arguments(step.command))
            exit_code = result.exit_code
            session += result.output.splitlines()
    return "\n".join(session) + "\n"


def run(
    command: str, directory: Path, extra: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[str]:
    """Run a ``multipaxos`` *command* with *extra* arguments; errors are part of its output."""
    arguments = multipaxos_arguments(command)
    assert arguments is not None
    return subprocess.run(
        [sys.executable, "-m", "multipaxos", *arguments, *extra],
        cwd=directory,
        env=environment(directory),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        stdin=subprocess.DEVNULL,
        text=True,
        check=False,
        timeout=60,
    )


def environment(directory: Path) -> dict[str, str]:
    """Return an environment in which the default state directory is below *directory*."""
    inherited = {name: value for name, value in os.environ.items() if name != "FORCE_COLOR"}
    return {**inherited, "XDG_STATE_HOME": str(directory / "state-home"), "COLUMNS": "80"}
