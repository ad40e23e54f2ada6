"""``multipaxos lab``: step through runs in the browser, and change them by hand."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from multipaxos.cli.entry import BadInputError, sentence, writing
from multipaxos.cli.parameters import (
    FilePath,
    directory_option,
    file_option,
    look_here,
    read_user_text,
    refuse_options,
    refuse_overwriting,
)
from multipaxos.cli.strategies import check_strategies, strategy_options
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.cli.lab_page import open_lab
from multipaxos.instruments.cli.options import PAGE_OPTIONS, PORT, port_option, traces_argument
from multipaxos.instruments.lab.exercises import check_confined
from multipaxos.instruments.lab.export import page_of
from multipaxos.instruments.lab.forking import with_strategies
from multipaxos.instruments.lab.in_browser.building import write_worker
from multipaxos.instruments.lab.in_browser.pyodide import PyodideError
from multipaxos.instruments.lab.notebook import Simulation
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import Run, run_of, run_of_trace
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.service import Service
from multipaxos.instruments.lab.story.site import write_site
from multipaxos.instruments.lab.trace_files import read_and_check
from multipaxos.text_file import with_name

SCRIPT_LENGTH_MAX = 16_000_000
"""A larger file is refused: no script with its golden trace is this long."""


@click.command()
@traces_argument(metavar="[TRACE...]")
@port_option(default=PORT, help=f"The port on 127.0.0.1; 0 picks a free one. Default: {PORT}.")
@click.option("--no-browser", is_flag=True, help="Print the URL without opening a browser.")
@click.option(
    "--script",
    "script_path",
    metavar="FILE",
    type=FilePath(what="script", dir_okay=False),
    help="Play the script, or scenario, in FILE.",
)
@strategy_options
@file_option(
    "--save",
    "save_path",
    help="Write the run to FILE as one HTML page that needs no server, and exit.",
)
@directory_option(
    "--export", "site_path", help="Write the story and the lab to DIR as a static site, and exit."
)
def lab(
    paths: tuple[Path, ...],
    port: int,
    no_browser: bool,
    script_path: Path | None,
    extra: tuple[str, ...],
    without: tuple[str, ...],
    save_path: Path | None,
    site_path: Path | None,
) -> None:
    """
    Step through runs in the browser, and change them by hand.

    The lab opens with the run in TRACE, from a server, a simulation or an exploration; several
    servers of one cluster have one file each. Without TRACE, it opens with a story that explains
    Paxos. It runs until Ctrl+C, and accepts connections from this machine only. With --with or
    --without, it plays the script, or a simulation, on servers with other strategies.
    """
    only_writes = "{option} is for the lab's server, but %s: leave out one of the two."
    if site_path is not None:
        if paths or script_path is not None or save_path is not None or extra or without:
            raise BadInputError("--export writes only the story: leave out everything but DIR.")
        refuse_options(PAGE_OPTIONS, only_writes % "--export only writes files")
        _export(site_path)
        return
    if paths and script_path is not None:
        raise BadInputError("A trace and a script are different runs: name only one of them.")
    if save_path is not None:
        refuse_options(PAGE_OPTIONS, only_writes % "--save only writes a file")
        refuse_overwriting({"--save": save_path}, paths if script_path is None else [script_path])
    stack = {"extra": extra, "without": without}
    if extra or without:
        if paths:
            raise BadInputError(
                "--with and --without cannot change a recorded trace: leave them out."
            )
        check_strategies(master=True, extra=extra, without=without)
    opened = _opened(paths, script_path, stack)
    if save_path is not None:
        _save(opened, save_path)
        return
    open_lab(Service(opened=opened, check=check_confined), port, opens_browser=not no_browser).run()


def _opened(
    paths: Sequence[Path], script_path: Path | None, stack: Mapping[str, Sequence[str]]
) -> Run | None:
    if script_path is not None:
        return _run_of_script(script_path, stack)
    if any(stack.values()):
        return Simulation(extra=stack["extra"], without=stack["without"]).run().explained
    return _run_of_traces(paths) if paths else None


def _run_of_script(path: Path, stack: Mapping[str, Sequence[str]]) -> Run:
    script = read_user_text(path, "a script", length_max=SCRIPT_LENGTH_MAX)
    for line in script.splitlines():
        if line.split()[:1] == ["with"]:
            look_here(line)
    try:
        return run_of(play(with_strategies(script, **stack)))
    except ScriptError as error:
        raise BadInputError(f"{with_name(path, error).removesuffix('.')}.") from error


def _run_of_traces(paths: Sequence[Path]) -> Run:
    try:
        events, title, judged, remarks = read_and_check(paths)
        return run_of_trace(events, title=title, judged=judged, remarks=remarks)
    except MultipaxosError as error:
        raise BadInputError(sentence(f"Cannot show this: {error}")) from error


def _save(run: Run | None, path: Path) -> None:
    page = page_of(Service().first() if run is None else run)
    with writing(path):
        path.write_text(page, encoding="utf-8")
    click.echo(f"Wrote {path}: open it with a browser.")


def _export(directory: Path) -> None:
    worker, why_not = "", ""
    with writing(directory):
        directory.mkdir(parents=True, exist_ok=True)
        try:
            worker = write_worker(directory)
        except PyodideError as error:
            why_not = str(error)
        count = write_site(directory, worker=worker)
    click.echo(f"Wrote {count} pages: open {directory / 'index.html'} with a browser.")
    if worker:
        click.echo("Runs can be changed where a web server hands them out, also a plain one.")
    else:
        click.echo(f"Runs can be looked at, and not changed: {why_not}.")
