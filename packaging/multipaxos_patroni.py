"""
The entry point in ``multipaxos-patroni.start``, which Python 3.15 and newer call at every start.

It is outside the package, so that other programs import nothing of multipaxos.
Older Pythons do the same through ``multipaxos-patroni.pth``.

PYTEST_DONT_REWRITE: pytest need not warn that Python has imported this before it starts.
"""

import os
import sys


def register_if_patroni() -> None:
    """Tell Patroni of our store, if the script or module that Python runs is one of its own."""
    # Without Python's own options, the command line begins with the script or module.
    program = "".join(sys.orig_argv[-len(sys.argv) :][:1])
    if os.path.basename(program).startswith("patroni"):
        from multipaxos.patroni import register  # noqa: PLC0415

        register()
