"""
``multipaxos lab``: a browser UI to step through runs of a cluster, and change them by hand.

A run comes from a trace, or from a script of commands for the simulator.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import BadInputError, report_write_errors
from multipaxos.cli.framework.parameters import (
    FilePath,
    allow_import_from_cwd,
    directory_option,
    file_option,
    read_user_text,
    refuse_options,
    refuse_overwriting,
)
from multipaxos.cli.framework.strategy_options import check_strategies, strategy_options
from multipaxos.errors import MultipaxosError, as_sentence
from multipaxos.instruments.cli.lab_launcher import open_lab
from multipaxos.instruments.cli.options import (
    DEFAULT_LAB_PORT,
    LAB_SERVER_OPTIONS,
    port_option,
    traces_argument,
)
from multipaxos.instruments.lab.exercises import check_in_sandbox
from multipaxos.instruments.lab.forking import with_strategies
from multipaxos.instruments.lab.html_bundle import render_page
from multipaxos.instruments.lab.in_browser.pyodide import PyodideError
from multipaxos.instruments.lab.in_browser.worker_build import write_worker
from multipaxos.instruments.lab.notebook import Simulation
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json, trace_to_json
from multipaxos.instruments.lab.script import ScriptError
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.story.static_site import write_site
from multipaxos.instruments.lab.trace_files import read_and_check
from multipaxos.text_file import error_with_path

SCRIPT_LENGTH_MAX = 16_000_000
"""A larger file is refused: no script with its golden trace is this long."""


@click.command()
@traces_argument(metavar="[TRACE...]")
@port_option(
    default=DEFAULT_LAB_PORT,
    help=f"The port on 127.0.0.1; 0 picks a free one. Default: {DEFAULT_LAB_PORT}.",
)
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
    conflict_message = "{option} is for the lab's server, but %s: leave out one of the two."
    if site_path is not None:
        if paths or script_path is not None or save_path is not None or extra or without:
            raise BadInputError("--export writes only the story: leave out everything but DIR.")
        refuse_options(LAB_SERVER_OPTIONS, conflict_message % "--export only writes files")
        _export_site(site_path)
        return
    if paths and script_path is not None:
        raise BadInputError("A trace and a script are different runs: name only one of them.")
    if save_path is not None:
        refuse_options(LAB_SERVER_OPTIONS, conflict_message % "--save only writes a file")
        input_paths = paths if script_path is None else [script_path]
        refuse_overwriting({"--save": save_path}, input_paths)
    strategy_choices = {"extra": extra, "without": without}
    if extra or without:
        if paths:
            raise BadInputError(
                "--with and --without cannot change a recorded trace: leave them out."
            )
        check_strategies(master=True, extra=extra, without=without)
    initial_run = _load_initial_run(paths, script_path, strategy_choices)
    if save_path is not None:
        _save_html(initial_run, save_path)
        return
    # The UI also has programming exercises, and checks the students' solutions.
    service = LabService(initial_run=initial_run, check_solution=check_in_sandbox)
    reactor = open_lab(service, port, opens_browser=not no_browser)
    reactor.run()


def _load_initial_run(
    paths: Sequence[Path], script_path: Path | None, strategy_choices: Mapping[str, Sequence[str]]
) -> RunJson | None:
    if script_path is not None:
        return _load_script(script_path, strategy_choices)
    if any(strategy_choices.values()):
        simulation = Simulation(
            extra=strategy_choices["extra"], without=strategy_choices["without"]
        )
        return simulation.run().explained  # The run as JSON, with its explanations.
    return _load_traces(paths) if paths else None


def _load_script(path: Path, strategy_choices: Mapping[str, Sequence[str]]) -> RunJson:
    script = read_user_text(path, "a script", length_max=SCRIPT_LENGTH_MAX)
    for line in script.splitlines():
        if line.split()[:1] == ["with"]:  # This command may name a user's own strategy class.
            allow_import_from_cwd(line)
    try:
        return script_run_to_json(run_script(with_strategies(script, **strategy_choices)))
    except ScriptError as error:
        raise BadInputError(f"{error_with_path(path, error).removesuffix('.')}.") from error


def _load_traces(paths: Sequence[Path]) -> RunJson:
    try:
        events, title, checked, remarks = read_and_check(paths)
        return trace_to_json(events, title=title, checked_invariants=checked, remarks=remarks)
    except MultipaxosError as error:
        raise BadInputError(as_sentence(f"Cannot show this: {error}")) from error


def _save_html(run: RunJson | None, path: Path) -> None:
    if run is None:
        run = LabService().initial_run()
    page = render_page(run)
    with report_write_errors(path):
        path.write_text(page, encoding="utf-8")
    click.echo(f"Wrote {path}: open it with a browser.")


def _export_site(directory: Path) -> None:
    worker = ""  # The web worker that runs the simulator in the browser.
    worker_error = ""
    with report_write_errors(directory):
        directory.mkdir(parents=True, exist_ok=True)
        try:
            worker = write_worker(directory)
        except PyodideError as error:
            worker_error = str(error)
        count = write_site(directory, worker=worker)
    click.echo(f"Wrote {count} pages: open {directory / 'index.html'} with a browser.")
    if worker:
        click.echo("Runs can be changed where a web server hands them out, also a plain one.")
    else:
        click.echo(f"Runs can be looked at, and not changed: {worker_error}.")
