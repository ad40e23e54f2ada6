"""Selects the platform's module for files, locks and processes: ``posix`` or ``windows``."""

import sys

if sys.platform == "win32":
    from multipaxos.system import windows as _chosen
else:
    from multipaxos.system import posix as _chosen

native = _chosen
