"""Caches the engines (Docker, Kubernetes) and the images that the container tests need."""

import fcntl
import hashlib
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tools.containers.failure import ScenarioError
from tools.containers.manual import (
    GUIDE,
    REDIS_REFERENCE,
    ROOT,
    django_project_files,
    python_files_in,
)
from tools.containers.sandbox import SCRIPTS, running_sandbox

IMAGE_FILES = sorted(filter(Path.is_file, (SCRIPTS.parent / "image").iterdir()))
PRODUCT = ("src", "example", "spec", "packaging", "requirements", "pyproject.toml")
"""A commit that changes none of these paths needs no new images."""
UNUSED_SECONDS_MAX = 7 * 86400


def fetch_engines(cache: Path) -> Path:
    """Return the folder with the engines."""

    def fetch(folder: Path) -> None:
        if missing := [name for name in ("debootstrap", "micromamba") if not shutil.which(name)]:
            raise ScenarioError(f"Install {' and '.join(missing)}, to fetch the engines.")
        _run(SCRIPTS / "fetch-engines.sh", folder)

    return _build_once(cache / "engines", fetch)


def build_images(cache: Path, commit: str) -> Path:
    """Return the folder with the images of *commit*. Delete images that have long been unused."""
    project = django_project_files(uses_celery=True) | python_files_in(REDIS_REFERENCE)
    programs = python_files_in(GUIDE) | {
        f"project/{name}": source for name, source in project.items()
    }
    digest = hashlib.sha256((_run("git", "ls-tree", commit, *PRODUCT) + repr(programs)).encode())
    for path in (*IMAGE_FILES, SCRIPTS / "build-images.sh"):
        digest.update(path.read_bytes())
    engines = fetch_engines(cache)

    def build(folder: Path) -> None:
        _run("git", "archive", "--prefix=source/", "--output", folder / "source.tar", commit)
        _run("tar", "--extract", "--file", folder / "source.tar", "--directory", folder)
        _run(SCRIPTS / "fetch-wheels.sh", sys.executable, folder)
        # "hall" is the manual's example application.
        (folder / "hall/project/hall").mkdir(parents=True)
        for name, text in programs.items():
            (folder / "hall" / name).write_text(text, encoding="utf-8")
        for path in IMAGE_FILES:
            shutil.copy(path, folder / "hall")
        shutil.copy(engines / "base.tar", folder)
        with running_sandbox(folder / "build", engines=engines, images=folder) as sandbox:
            sandbox.run("/scripts/start-docker.sh && /scripts/build-images.sh")

    images = _build_once(cache / f"images-{digest.hexdigest()[:12]}", build)
    for marker_file in [*cache.glob("images-*/complete")]:
        if marker_file.stat().st_mtime < time.time() - UNUSED_SECONDS_MAX:
            shutil.rmtree(marker_file.parent)
    return images


def resolve_commit(commit: str) -> str:
    """Return the id of *commit*, which stays the same if the branch moves during the run."""
    return _run("git", "rev-parse", "--short", commit).strip()


def _build_once(folder: Path, fill: Callable[[Path], None]) -> Path:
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


def _run(*command: str | Path) -> str:
    completed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)  # noqa: S603 - our own commands
    if completed.returncode:
        raise ScenarioError(
            f"{command[0]} has failed:\n{completed.stdout[-1000:]}{completed.stderr[-1000:]}"
        )
    return completed.stdout
