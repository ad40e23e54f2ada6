"""Makes a disk seem slow, with a library that Linux loads into a process through LD_PRELOAD."""

import shutil
import subprocess
from pathlib import Path

import click

SOURCE = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <time.h>

static int sync_slowly(const char *name, int descriptor) {
    struct timespec left = {NANOSECONDS / 1000000000, NANOSECONDS % 1000000000};
    while (nanosleep(&left, &left) && errno == EINTR) {}
    int (*original)(int) = dlsym(RTLD_NEXT, name);
    return original(descriptor);
}

int fsync(int descriptor) { return sync_slowly("fsync", descriptor); }
int fdatasync(int descriptor) { return sync_slowly("fdatasync", descriptor); }
"""


class CompilerError(click.ClickException):
    """The library cannot be built."""


def slow_syncs(directory: Path, seconds: float) -> dict[str, str]:
    """
    Return the environment variables that add *seconds* to each fsync and fdatasync of a process.

    The library is built in *directory*, which must outlast the processes. Raises CompilerError.
    """
    library = directory.resolve() / f"slow-syncs-{seconds:g}.so"
    if {" ", ":"} & set(str(library)):
        raise CompilerError(f"LD_PRELOAD cannot name a path with a space or a colon: {library}")
    if not shutil.which("cc"):
        raise CompilerError("Slow syncs need a C compiler named cc.")
    delay = f"-DNANOSECONDS={round(seconds * 1e9)}LL"
    command = ["cc", "-shared", "-fPIC", delay, "-o", str(library), "-xc", "-", "-ldl"]
    compiler = subprocess.run(command, input=SOURCE, capture_output=True, text=True, check=False)
    if compiler.returncode:
        raise CompilerError(f"The library for slow syncs did not compile: {compiler.stderr}")
    return {"LD_PRELOAD": str(library)}
