"""The lab as its user starts it, and a hidden Chromium: for tests, pictures and measures."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.chrome.service import Service

CHROMIUM, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")
SKIP_REASON = (
    "needs Debian's chromium and chromium-driver: apt-get install chromium chromium-driver"
)
BROWSER_ARGUMENTS = (
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--lang=en",
    # Without this, Chromium ignores changes of the address beyond 200 in ten seconds.
    "--disable-ipc-flooding-protection",
)
LOCAL_URL = re.compile(r"http://127\.0\.0\.1:\d+/\S+")
EXIT_SECONDS_MAX = 30
SCRIPT_SECONDS_MAX = 110


@contextmanager
def running_lab(*arguments: str) -> Iterator[str]:
    """Start the lab on a free port, and give the link to its instruments; end it after that."""
    for url in _launch("lab", *arguments):
        yield url.replace("/?", "/lab?")


@contextmanager
def running_cluster(*arguments: str) -> Iterator[str]:
    """Start a cluster of real processes behind the lab, in the same manner."""
    return _launch("cluster", "--lab", "--quiet", *arguments)


@contextmanager
def running_attack(*arguments: str) -> Iterator[str]:
    """Attack a program, and show the run in the lab, in the same manner."""
    return _launch("attack", "--lab", *arguments)


def _launch(name: str, *arguments: str) -> Iterator[str]:
    command = [sys.executable, "-m", "multipaxos", name, "--port", "0", "--no-browser", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, bufsize=1) as process:
        assert process.stdout is not None
        try:
            yield next(match[0] for line in process.stdout if (match := LOCAL_URL.search(line)))
        finally:
            # Not SIGINT: a shell's background job ignores it, and so do that job's children.
            process.terminate()
            process.wait(EXIT_SECONDS_MAX)
            process.stdout.read()


@contextmanager
def running_browser(
    home: Path, *arguments: str, width: int, height: int, program: str | None = None
) -> Iterator[webdriver.Chrome]:
    """Start a browser that keeps what it must in *home*; SystemExit where there is none."""
    if CHROMIUM is None or DRIVER is None:
        sys.exit(f"This {SKIP_REASON}")
    options = webdriver.ChromeOptions()
    options.binary_location = program or CHROMIUM
    for argument in (*BROWSER_ARGUMENTS, *arguments, f"--window-size={width},{height}"):
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    # No helper program is looked for on the network: both executables are named.
    service = Service(DRIVER, env={**os.environ, "HOME": str(home)})
    driver = webdriver.Chrome(options=options, service=service)
    try:
        driver.set_script_timeout(SCRIPT_SECONDS_MAX)
        yield driver
    finally:
        driver.quit()
