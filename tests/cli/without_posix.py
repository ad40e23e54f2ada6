"""
Runs Python code while this project sees only those modules and names that Windows has, too.

Libraries are left alone, because they choose their own code by platform.
"""

import builtins
import re
import sys
from types import ModuleType
from typing import Any

MODULES = {"fcntl", "grp", "pty", "pwd", "readline", "resource", "syslog", "termios", "tty"}
NAMES = {
    "os": r"fork.*|register_at_fork|get(e?[ug]id|groups|pg.*|loadavg)|killpg|set(sid|pg.*)|nice"
    r"|[fl]?chown|fchmod|fdatasync|p(read|write)v?|mkfifo|sysconf|uname|statvfs"
    r"|sched_.*|wait(id|3|4)?|[gs]et_blocking|W(NOHANG|EXITED)|O_(DIRECTORY|NONBLOCK|NOFOLLOW|CLOEXEC)",
    "select": r"e?poll|E?POLL.*|PIPE_BUF",
    "signal": r"SIG(?!(ABRT|FPE|ILL|INT|SEGV|TERM|_DFL|_IGN)$).*"
    r"|alarm|pause|[gs]etitimer|pthread_.*",
    "socket": r"AF_UNIX|MSG_DONTWAIT|SO_REUSEPORT|TCP_USER_TIMEOUT",
    "time": r"clock_.*|CLOCK_.*|tzset",
}
_import = builtins.__import__


def _as_on_windows(module: ModuleType) -> ModuleType:
    lacking = re.compile(NAMES[module.__name__])
    copy = ModuleType(module.__name__)
    vars(copy).update({k: v for k, v in vars(module).items() if not lacking.fullmatch(k)})
    return copy


def _import_without_posix(name: str, globals: Any = None, *more: Any, **named: Any) -> ModuleType:  # noqa: A002
    is_ours = str((globals or {}).get("__name__")).startswith(("multipaxos", "composable_paxos"))
    if is_ours and name in MODULES:
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)
    module = _import(name, globals, *more, **named)
    return _as_on_windows(module) if is_ours and name in NAMES else module


if __name__ == "__main__":
    vars(builtins)["__import__"] = _import_without_posix
    from multipaxos.system import platforms as systems

    vars(systems)["find_spec"] = lambda _: None
    exec(sys.argv.pop(1))  # noqa: S102 - the test's own code
