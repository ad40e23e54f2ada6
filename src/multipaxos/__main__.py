"""Run the commands: ``python -m multipaxos`` is ``multipaxos``."""

import sys
from importlib import import_module
from pathlib import Path

# Python puts the current folder first on the path. A copy of the example has its own Paxos there.
if Path("composable_paxos.py").is_file() and not sys.flags.safe_path:
    _folder = sys.path.pop(0)
    import_module("composable_paxos")
    sys.path.insert(0, _folder)

from multipaxos.cli import main

main(prog_name="multipaxos")
