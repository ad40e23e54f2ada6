"""List the dependencies that have no wheel, for each supported Python version and platform."""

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

    def resolve(*options: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        arguments = [*command, *options]
        return subprocess.run(arguments, input=stdin, capture_output=True, text=True, check=False)  # noqa: S603

    resolved = resolve(str(PROJECT), "--extra", "patroni")
    if resolved.returncode:
        sys.exit(resolved.stderr)
    pins = resolved.stdout.split()
    without_wheel = []
    wheels_only = ("--no-deps", "--only-binary", ":all:")
    # uv reports only one missing wheel at a time.
    while error := resolve("-", *wheels_only, stdin="\n".join(pins)).stderr:
        reported = [pin for pin in pins if pin in error.split()]
        if not reported:
            sys.exit(error)
        without_wheel += reported
        pins = [pin for pin in pins if pin not in reported]
    return sorted(without_wheel)


if __name__ == "__main__":
    classifiers = tomllib.loads(PROJECT.read_text(encoding="utf-8"))["project"]["classifiers"]
    for python in re.findall(r"Python :: (3\.\d+)", " ".join(classifiers)):
        for system in SYSTEMS:
            print(python, system, *missing(sys.argv[1], python, system) or ["-"], flush=True)
