"""List the dependencies that have no wheel, for each Python and system that the project claims."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

PROJECT = Path(__file__).parents[1] / "pyproject.toml"
SYSTEMS = (
    "x86_64-manylinux_2_28",
    "aarch64-manylinux_2_28",
    "x86_64-unknown-linux-musl",
    "aarch64-unknown-linux-musl",
    "x86_64-apple-darwin",
    "aarch64-apple-darwin",
    "x86_64-pc-windows-msvc",
    "aarch64-pc-windows-msvc",
)


def missing(uv: str, python: str, system: str) -> list[str]:
    """Return the dependencies that pip would have to build, in the versions that it would take."""
    command = [uv, "pip", "compile", "--quiet", "--system-certs", "--no-header", "--no-annotate"]
    command += ["--python-version", python, "--python-platform", system]

    def pins(*options: str, given: str = "") -> subprocess.CompletedProcess[str]:
        words = [*command, *options]
        return subprocess.run(words, input=given, capture_output=True, text=True, check=False)  # noqa: S603

    resolved = pins(str(PROJECT), "--extra", "patroni")
    if resolved.returncode:
        sys.exit(resolved.stderr)
    wanted, found = resolved.stdout.split(), []
    # uv names one at a time.
    while error := pins("-", "--no-deps", "--only-binary", ":all:", given="\n".join(wanted)).stderr:
        named = [pin for pin in wanted if pin in error.split()]
        if not named:
            sys.exit(error)
        found += named
        wanted = [pin for pin in wanted if pin not in named]
    return sorted(found)


if __name__ == "__main__":
    classifiers = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]["classifiers"]
    for python in re.findall(r"Python :: (3\.\d+)", " ".join(classifiers)):
        for system in SYSTEMS:
            print(python, system, *missing(sys.argv[1], python, system) or ["-"], flush=True)
