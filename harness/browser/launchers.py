"""Starts the lab and a headless Chromium, for tests, screenshots and benchmarks."""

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

CHROMIUM = shutil.which("chromium")
CHROMEDRIVER = shutil.which("chromedriver")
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
    """Run the lab on a free port, and yield the URL of its run viewer."""
    for url in _launch("lab", *arguments):
        yield url.replace("/?", "/lab?")


@contextmanager
def running_cluster(*arguments: str) -> Iterator[str]:
    """Run a cluster of real processes with the lab attached, and yield the lab's URL."""
    return _launch("cluster", "--lab", "--quiet", *arguments)


@contextmanager
def running_attack(*arguments: str) -> Iterator[str]:
    """Test a program under faults with ``multipaxos attack``; yield the URL that shows the run."""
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
    """Run Chromium with the home directory *home*. Raise SystemExit if it is not installed."""
    if CHROMIUM is None or CHROMEDRIVER is None:
        sys.exit(f"This {SKIP_REASON}")
    options = webdriver.ChromeOptions()
    options.binary_location = program or CHROMIUM
    for argument in (*BROWSER_ARGUMENTS, *arguments, f"--window-size={width},{height}"):
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    # With both executables given, Selenium does not try to download any.
    service = Service(CHROMEDRIVER, env={**os.environ, "HOME": str(home)})
    driver = webdriver.Chrome(options=options, service=service)
    try:
        driver.set_script_timeout(SCRIPT_SECONDS_MAX)
        yield driver
    finally:
        driver.quit()
