"""Fetches the engines once, and builds the images once for each state of the product."""

import fcntl
import hashlib
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tools.containers.failure import PlayError
from tools.containers.manual import DJANGO, GUIDE, ROOT, files_in
from tools.containers.sandbox import SCRIPTS, sandbox_in

IMAGE_FILES = sorted(filter(Path.is_file, (SCRIPTS.parent / "image").iterdir()))
PRODUCT = ("src", "example", "spec", "packaging", "requirements", "pyproject.toml")
"""A commit that changes none of these paths needs no new images."""
UNUSED_SECONDS_MAX = 7 * 86400


def engines_in(cache: Path) -> Path:
    """Return the folder with the engines."""

    def fetch(folder: Path) -> None:
        if missing := [name for name in ("debootstrap", "micromamba") if not shutil.which(name)]:
            raise PlayError(f"Install {' and '.join(missing)}, to fetch the engines.")
        _run(SCRIPTS / "fetch-engines.sh", folder)

    return _made_once(cache / "engines", fetch)


def images_in(cache: Path, commit: str) -> Path:
    """Return the folder with the images of *commit*. Delete images that have long been unused."""
    programs = files_in(GUIDE) | {f"project/{name}": it for name, it in files_in(DJANGO).items()}
    digest = hashlib.sha256((_run("git", "ls-tree", commit, *PRODUCT) + repr(programs)).encode())
    for path in (*IMAGE_FILES, SCRIPTS / "build-images.sh"):
        digest.update(path.read_bytes())
    engines = engines_in(cache)

    def build(folder: Path) -> None:
        _run("git", "archive", "--prefix=source/", "--output", folder / "source.tar", commit)
        _run("tar", "--extract", "--file", folder / "source.tar", "--directory", folder)
        _run(SCRIPTS / "fetch-wheels.sh", sys.executable, folder)
        (folder / "hall/project/hall").mkdir(parents=True)
        for name, text in programs.items():
            (folder / "hall" / name).write_text(text, encoding="utf-8")
        for path in IMAGE_FILES:
            shutil.copy(path, folder / "hall")
        shutil.copy(engines / "base.tar", folder)
        with sandbox_in(folder / "build", engines=engines, images=folder) as sandbox:
            sandbox.run("/scripts/start-docker.sh && /scripts/build-images.sh")

    images = _made_once(cache / f"images-{digest.hexdigest()[:12]}", build)
    for mark in [*cache.glob("images-*/complete")]:
        if mark.stat().st_mtime < time.time() - UNUSED_SECONDS_MAX:
            shutil.rmtree(mark.parent)
    return images


def resolved(commit: str) -> str:
    """Return the id of *commit*, which stays the same if the branch moves during the play."""
    return _run("git", "rev-parse", "--short", commit).strip()


def _made_once(folder: Path, fill: Callable[[Path], None]) -> Path:
    """Fill *folder* unless it is complete. Another run that needs the folder waits meanwhile."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            print(f"Making {folder}, which takes a few minutes.", flush=True)
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
        (folder / "complete").touch()
    return folder


def _run(*words: str | Path) -> str:
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)  # noqa: S603 - our own commands
    if done.returncode:
        raise PlayError(f"{words[0]} has failed:\n{done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout
