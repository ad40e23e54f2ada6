"""
A benchmark's load generator process: ``python -m multipaxos.instruments.bench.load_process``.

It reads a ``LoadPlan``, which says what load to generate, from standard input as one line of JSON.
It then connects, and reports ``ready``. A second line starts the load, whose progress and result it
reports as JSON lines.
"""

import json
import select
import sys
from pathlib import Path

import msgspec

from multipaxos.front_end.port.file_limit import allowed_connections
from multipaxos.instruments.bench.generator import LoadGenerator
from multipaxos.instruments.bench.plan import BenchError, LoadPlan


def main() -> None:
    """Run one plan."""
    line = sys.stdin.buffer.readline()
    plan = msgspec.json.decode(line, type=LoadPlan, dec_hook=lambda _, path: Path(path))
    try:
        _raise_file_limit(plan.load.clients)
        generator = LoadGenerator(plan, _report)
        generator.connect()
    except (OSError, BenchError) as error:
        _send_to_parent({"failed": str(error)})
        return
    _send_to_parent({"ready": True})
    if sys.stdin.buffer.readline():
        result = generator.run()
        _send_to_parent({"result": msgspec.to_builtins(result, str_keys=True)})


def _raise_file_limit(clients: int) -> None:
    granted = allowed_connections(clients)
    if granted < clients:
        raise BenchError(
            f"the system lets a process have {granted} connections, not {clients}: see ulimit -n, "
            "or use more processes"
        )


def _report(answers: int, errors: int) -> bool:
    """Report progress; return False once the parent has exited or closed our standard input."""
    _send_to_parent({"answers": answers, "errors": errors})
    readable, _, _ = select.select([sys.stdin], [], [], 0)
    return not readable


def _send_to_parent(report: dict[str, object]) -> None:
    sys.stdout.write(json.dumps(report) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
