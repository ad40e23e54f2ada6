"""The servers of ``multipaxos cluster``: child processes whose lines begin with their names."""

from collections.abc import Sequence

from rich.text import Text

from multipaxos.cli.framework.output import open_console
from multipaxos.instruments.cli.processes import ServerProcess, has_colour, terminate_all
from multipaxos.instruments.simulation.campaigns.workers import describe_exit
from multipaxos.trace.colours import RED, uid_style

GAP = "  "


class ChildServers:
    """The server processes that this command has started."""

    def __init__(self) -> None:
        """Start nothing yet."""
        self.console = open_console()
        self.processes: dict[str, ServerProcess] = {}
        """The newest process of each server."""
        self._reported: set[ServerProcess] = set()
        """The processes whose end was reported."""

    def start(self, uid: str, arguments: Sequence[str], *, accepts_input: bool = False) -> None:
        """Start a server, and print its lines."""
        self.processes[uid] = ServerProcess(
            uid,
            arguments,
            on_line=lambda line: self._print(uid, line),
            colour=has_colour(self.console),
            width=self.console.width - len(uid) - len(GAP),
            accepts_input=accepts_input,
        )

    def report_exits(self) -> bool:
        """Say how each process has ended, once; return whether any still runs."""
        for uid, process in list(self.processes.items()):
            if (code := process.exit_code) is not None and process not in self._reported:
                self._reported.add(process)
                self._print(uid, Text(describe_exit(code), style=f"bold {RED}"))
        return not self._reported.issuperset(self.processes.values())

    def terminate(self) -> None:
        """End all servers."""
        terminate_all(list(self.processes.values()))

    def _print(self, uid: str, line: Text) -> None:
        # Traffic already begins with the server's name.
        has_prefix = line.plain.startswith(f"{uid} ")
        self.console.print(line if has_prefix else Text.assemble((uid, uid_style(uid)), GAP, line))
