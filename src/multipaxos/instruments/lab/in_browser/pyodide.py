"""Fetch Pyodide with npm, pinned by version and hash."""

import shutil
import subprocess
import tarfile
from base64 import b64encode
from hashlib import sha512
from pathlib import Path

from multipaxos.errors import MultipaxosError
from multipaxos.trace import printable

VERSION = "314.0.8"
INTEGRITY = (
    "sha512-74Wq1kXOC+CCEzAfxuRAO701nAcCMLjf8NrwvWpu8S41dVMXwXmLQ05d"
    "YB+F4e46AdnGo0oq7YHSVUpHsoarLQ=="
)
FILES = {
    "pyodide.mjs": "pyodide.js",
    "pyodide.asm.mjs": "pyodide.asm.js",
    "pyodide.asm.wasm": "pyodide.asm.wasm",
    "pyodide-lock.json": "pyodide-lock.json",
    "python_stdlib.zip": "python_stdlib.zip",
}
"""The files that are needed, and their names here: not every web server knows ``.mjs``."""
COMMAND_SECONDS_MAX = 900
ERROR_LENGTH_MAX = 200


class PyodideError(MultipaxosError):
    """Python for the browser is unavailable; the message says why."""


def fetch_pyodide(directory: Path) -> None:
    """Put Pyodide's files into *directory*. Raises PyodideError."""
    npm = shutil.which("npm")
    if npm is None:
        raise PyodideError("there is no npm here")
    package_spec = f"pyodide@{VERSION}"
    run_command([npm, "pack", package_spec, "--prefer-offline", "--loglevel=error"], directory)
    package = directory / f"pyodide-{VERSION}.tgz"
    if integrity_hash(package.read_bytes()) != INTEGRITY:
        raise PyodideError(f"what npm gives as {package_spec} is not what it was")
    with tarfile.open(package) as archive:
        for name, local_name in FILES.items():
            member = archive.extractfile(f"package/{name}")
            assert member is not None, "the hash is that of a package with this file"
            with member, (directory / local_name).open("wb") as file:
                shutil.copyfileobj(member, file)
    package.unlink()


def integrity_hash(package: bytes) -> str:
    """Return the hash of *package* as npm writes it."""
    return f"sha512-{b64encode(sha512(package).digest()).decode()}"


def run_command(command: list[str | Path], directory: Path) -> None:
    """Run *command* in *directory*. On failure, raise PyodideError with its first error line."""
    name = Path(command[0]).name
    try:
        result = subprocess.run(  # noqa: S603 - npm and node, with arguments composed here
            command,
            cwd=directory,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
    except OSError as error:
        raise PyodideError(f"{name} cannot be started: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise PyodideError(f"{name} took more than {COMMAND_SECONDS_MAX} s") from error
    if result.returncode != 0:
        error_lines = [line for line in result.stderr.splitlines() if line.strip()]
        if error_lines:
            reason = printable(error_lines[0].strip(), length_max=ERROR_LENGTH_MAX)
        else:
            reason = "it says nothing"
        raise PyodideError(f"{name} failed: {reason}")
