"""Calls the method of Replica that each line of input names, and prints the result as JSON."""

import json
import logging
import os
import sys
from contextlib import suppress
from importlib.util import find_spec
from typing import Any

from multipaxos import join

from .clients import CLIENTS
from .facts import observe
from .load import Load


class Replica:
    """What the tool can ask of this process."""

    def __init__(self) -> None:
        self._loads: dict[str, Load] = {}

    def facts(self, peer: str) -> dict[str, Any]:
        """Describe the surroundings of this process, and its network path to *peer*."""
        return observe(peer)

    def join(self) -> None:
        """Join the cluster, which starts this replica's server."""
        self._store = join()

    def kill(self, pid: int, number: int) -> None:
        """Send a signal. The tool cannot do that itself if the process is in a sandbox."""
        # A server that has just halted is gone. The tool finds that halt in the log.
        with suppress(ProcessLookupError):
            os.kill(pid, number)

    def prepare(self, kinds: list[str], seconds: float) -> None:
        """Create the clients of these *kinds* that the release has, and wait for their service."""
        for kind in kinds:
            if kind != "django" or find_spec("multipaxos.django"):
                self._loads[kind] = Load(kind, CLIENTS[kind](self._store))
                self._loads[kind].wait_until_served(seconds)

    def start(self, seconds: float) -> None:
        """Let all clients write for *seconds*."""
        for load in self._loads.values():
            load.start(seconds)

    def tallies(self) -> dict[str, dict[str, float]]:
        """Wait for the clients, and return the figures of each kind."""
        return {kind: load.tally() for kind, load in self._loads.items()}

    def read_back(self, seconds: float) -> list[str]:
        """Read all acknowledged writes, with *seconds* for each kind; return what is wrong."""
        return [fault for load in self._loads.values() for fault in load.read_back(seconds)]


def main() -> None:
    """Serve the tool until it closes the input."""
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(message)s")
    replica = Replica()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        print(json.dumps(getattr(replica, method)(*arguments)), flush=True)


if __name__ == "__main__":
    main()
