"""Inspects the Python environment, for the server process that ``multipaxos.join()`` starts."""

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from multipaxos.configuration.address import ConfigError

UWSGI_FALSE = (b"false", b"off", b"no", b"0")
LIBRARIES = (
    *("composable_paxos", "click", "hiredis", "immutables", "lupa", "msgspec", "platformdirs"),
    *("prometheus_client", "pybase64", "tomlkit", "typing_extensions", "webencodings"),
    *("cryptography", "cffi", "_cffi_backend", "OpenSSL", "service_identity", "pyasn1"),
    *("pyasn1_modules", "rich", "markdown_it", "mdurl", "pygments"),
    *("twisted", "attr", "attrs", "automat", "constantly", "hyperlink", "idna", "incremental"),
    *("packaging", "zope"),
)
"""What the server and the proxy may import from outside the standard library."""


def interpreter() -> str:
    """Return the program's Python. Under uWSGI, ``sys.executable`` is the web server."""
    is_python = Path(sys.executable or "").name.lower().startswith("python")
    if is_python:
        return sys.executable
    return str(Path(sys.prefix, "bin", "python3"))


def python_path() -> list[str]:
    """
    Return the program's ``sys.path``, for a server that runs without the program's import hooks.

    The folders in which the program finds our libraries are added. The folder of its script and its
    working directory are otherwise left out, because a library's optional import could run a module
    from there. Folders without installed packages come last, so that a module such as the
    program's ``resource.py`` does not hide a module that only the server needs.
    """
    needed = [_package_parent(), *_library_folders()]
    excluded = _own_folders().difference(needed)
    folders = dict.fromkeys([*_searched_folders(), *needed])
    kept = [folder for folder in folders if folder not in excluded or _has_libraries(folder)]
    return [*map(str, sorted(kept, key=_has_libraries, reverse=True))]


def _searched_folders() -> Iterator[Path]:
    for entry in filter(None, sys.path):
        # An entry may be no string, or relative to a working directory that was deleted.
        with suppress(TypeError, OSError):
            yield Path(entry).absolute()


def _library_folders() -> Iterator[Path]:
    """Yield the folders and zip files in which the program finds our libraries. Import nothing."""
    for library in LIBRARIES:
        with suppress(Exception):  # An import hook may raise anything.
            if spec := find_spec(library):
                for location in spec.submodule_search_locations or filter(None, [spec.origin]):
                    yield Path(location).absolute().parent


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
        return any(path.suffix == ".dist-info" for path in folder.iterdir())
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
