"""Run the local servers of ``multipaxos cluster``, and prefix their output with their names."""

from collections.abc import Sequence

from rich.text import Text

from multipaxos.cli.framework.output import open_console
from multipaxos.instruments.cli.server_harness import ServerProcess, has_colour, terminate_all
from multipaxos.instruments.simulation.campaigns.workers import describe_exit
from multipaxos.trace.colours import RED, uid_style

GAP = "  "


class ChildServers:
    """The server processes that this command has started."""

    def __init__(self) -> None:
        self.console = open_console()
        self.processes: dict[str, ServerProcess] = {}
        """The newest process of each server."""
        self._reported: set[ServerProcess] = set()
        """The processes whose exit has been reported."""

    def start(self, uid: str, arguments: Sequence[str], *, accepts_input: bool = False) -> None:
        """Start a server, and print its output."""
        self.processes[uid] = ServerProcess(
            uid,
            arguments,
            on_line=lambda line: self._print(uid, line),
            colour=has_colour(self.console),
            width=self.console.width - len(uid) - len(GAP),
            accepts_input=accepts_input,
        )

    def report_exits(self) -> bool:
        """Report each process's exit once. Return whether any process is still running."""
        for uid, process in list(self.processes.items()):
            code = process.exit_code
            if code is not None and process not in self._reported:
                self._reported.add(process)
                self._print(uid, Text(describe_exit(code), style=f"bold {RED}"))
        return not self._reported.issuperset(self.processes.values())

    def terminate(self) -> None:
        """Stop all servers."""
        terminate_all(list(self.processes.values()))

    def _print(self, uid: str, line: Text) -> None:
        # Lines that trace Paxos messages already begin with the server's name.
        if not line.plain.startswith(f"{uid} "):
            line = Text.assemble((uid, uid_style(uid)), GAP, line)
        self.console.print(line)
