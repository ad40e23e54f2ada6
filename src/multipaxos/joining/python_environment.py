"""Inspects the Python environment, for the server process that ``multipaxos.join()`` starts."""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

from multipaxos.configuration.address import ConfigError

UWSGI_FALSE = (b"false", b"off", b"no", b"0")


def interpreter() -> str:
    """Return the program's Python. Under uWSGI, ``sys.executable`` is the web server."""
    is_python = Path(sys.executable or "").name.lower().startswith("python")
    if is_python:
        return sys.executable
    return str(Path(sys.prefix, "bin", "python3"))


def python_path() -> str:
    """
    Return the program's ``sys.path``, as the server's PYTHONPATH.

    The folder of its script and its working directory are left out, because a library's optional
    import could run a module from there. Its other folders come last, so that a module such as its
    ``resource.py`` does not hide a module that only the server needs.
    """
    folders = [Path(entry).absolute() for entry in sys.path if entry] + [_package_parent()]
    own_folders = _own_folders()
    folders = [folder for folder in folders if folder not in own_folders or _has_libraries(folder)]
    return os.pathsep.join(map(str, sorted(folders, key=_has_libraries, reverse=True)))


def _own_folders() -> set[Path]:
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    folders = {Path(script).resolve().parent} if script else set()
    with suppress(OSError):  # The working directory may have been deleted.
        folders.add(Path.cwd())
    return folders


def _package_parent() -> Path:
    return Path(__file__).parents[2]


def _has_libraries(folder: Path) -> bool:
    if folder == _package_parent() or folder.is_relative_to(Path(os.__file__).parent):
        return True
    with suppress(OSError):
        # Libraries that were copied into a project may lack their metadata.
        return any(
            path.suffix == ".dist-info" or path.name == "twisted" for path in folder.iterdir()
        )
    return False


def is_frozen() -> bool:
    """Return whether the program is a bundle, as from PyInstaller, which runs no other module."""
    return bool(getattr(sys, "frozen", False))


def check_uwsgi() -> None:
    """Raise ConfigError if uWSGI would not run our threads, or would fork unsafely as they run."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not hasattr(uwsgi, "worker_id"):
        return
    problems = []
    if not uwsgi.has_threads:
        problems.append("uWSGI has threads turned off: start it with --enable-threads")
    if _will_fork(uwsgi) and not _is_set(uwsgi.opt.get("py-call-uwsgi-fork-hooks", False)):
        # A worker would hang if our thread held the GIL at the fork.
        problems.append(
            "uWSGI is going to fork this process without telling Python: start it with "
            "--lazy-apps, so that each worker imports the program"
        )
    if problems:
        raise ConfigError(f"join needs a thread, but {'. Also, '.join(problems)}")


def _will_fork(uwsgi: Any) -> bool:
    if master_pid := uwsgi.masterpid():
        return bool(master_pid == os.getpid())
    return bool(uwsgi.worker_id() == 0 and uwsgi.numproc > 1)


def _is_set(option: object) -> bool:
    # uWSGI gives a list for an option that was repeated.
    value = option[-1] if isinstance(option, list) else option
    if isinstance(value, bytes):
        return value.lower() not in UWSGI_FALSE
    return bool(value)
