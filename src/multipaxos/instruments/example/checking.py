"""Check a copy of the example, as changed by its reader."""

import sys
import traceback
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

from multipaxos.instruments.example.random_runs import RandomRun
from multipaxos.instruments.simulation.clock import TooManyStepsError

RUNS = 200


def first_failure(folder: Path) -> str | None:
    """Import the copy in *folder*, play RUNS random runs, and say what went wrong first."""
    sys.path.insert(0, str(folder))
    when = "It cannot be imported."
    try:
        core, wire, servers = map(import_module, ("replicated_value", "messenger", "server"))
        example = SimpleNamespace(**vars(core) | vars(servers))
        for number in range(RUNS):
            master = bool(number % 2)
            when = f"Run {number + 1} fails. It begins {'with' if master else 'without'} --master."
            cluster = RandomRun(example, number // 2, master=master).play()
            # One message of each kind goes through the real messenger's encoding.
            kinds = {type(one.message): one for one in cluster.sent if one.receiver != "client"}
            for one in kinds.values():
                wire.decode(wire.encode(one.instance, one.message), example.MasterServer)
    except TooManyStepsError:
        return f"{when}\nProgress: the servers send messages or set timers without end"
    except Exception as error:  # noqa: BLE001 - it is the reader's code.
        frames = traceback.extract_tb(error.__traceback__)
        theirs = [frame for frame in frames if Path(frame.filename).is_relative_to(folder)]
        said = "".join(traceback.format_list(theirs) + traceback.format_exception_only(error))
        return f"{when}\n{said.replace('AssertionError: ', '').rstrip()}"
    return None
