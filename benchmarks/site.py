"""
How quickly the exported site is there, and Python in it.

    .venv/bin/python -m benchmarks.site

It exports the site, hands it out with a plain file server, and opens it in a Chromium without a
window. It measures, in the browser's own clock, the time from opening the story to its first
picture, and from opening the lab to the answer of Python to a changed run: once with nothing kept
in the browser, and then as for a reader who comes from the story.
"""

import os
import statistics
import tempfile
from pathlib import Path
from time import perf_counter

import click
from selenium import webdriver
from tests.browser.plain_server import serving
from tests.browser.running import running_browser

from multipaxos.instruments.lab.in_browser.building import write_worker
from multipaxos.instruments.lab.story.site import write_site

OPENINGS = 5
WAIT_SECONDS = 300

FIRST_PICTURE = """
const done = arguments[0];
const look = () => {
  if (document.querySelector("#picture [data-server]")) {
    requestAnimationFrame(() => done(performance.now()));
  } else {
    requestAnimationFrame(look);
  }
};
look();
"""

FIRST_FORK = """
const done = arguments[0];
const click = (wanted) => document.querySelector(`[data-hands=servers] ${wanted}`)?.click();
const look = () => {
  if (document.querySelectorAll("#branches [data-branch]").length === 2) {
    done(performance.now());
  } else {
    if (document.querySelector("[data-hands=servers][open]")) {
      click("[data-command='crash B']"); // It does nothing while a run is asked for.
    } else {
      click("summary");
    }
    requestAnimationFrame(look);
  }
};
look();
"""
"""From the beginning of the navigation, as above."""


def measure(driver: webdriver.Chrome, address: str, script: str) -> float:
    """Open *address*, and return the seconds to what *script* waits for."""
    driver.get("about:blank")
    driver.get(address)
    return float(driver.execute_async_script(script)) / 1000


def main() -> None:
    """Measure, and print a table."""
    with tempfile.TemporaryDirectory() as home:
        site = Path(home) / "site"
        site.mkdir()
        began = perf_counter()
        write_site(site, worker=write_worker(site))
        exported = perf_counter() - began
        with (
            serving(site) as address,
            running_browser(Path(home), width=1440, height=900) as driver,
        ):
            driver.set_script_timeout(WAIT_SECONDS)
            new = measure(driver, f"{address}runs/3-0.html#at=20", FIRST_FORK)
            pictures = [measure(driver, address, FIRST_PICTURE) for _ in range(OPENINGS)]
            first_changes = [
                measure(driver, f"{address}runs/3-0.html#at=20", FIRST_FORK)
                for _ in range(OPENINGS)
            ]
    click.echo(f"{os.cpu_count()} processors, Chromium without a window\n")
    click.echo("| what | s (median, worst) |")
    click.echo("|---|---|")
    click.echo(f"| export | {exported:.1f} |")
    for what, times in (
        ("story, to the first picture", pictures),
        ("lab, to the first changed run, browser empty", [new]),
        ("lab, to the first changed run", first_changes),
    ):
        click.echo(f"| {what} | {statistics.median(times):.2f}, {max(times):.2f} |")


if __name__ == "__main__":
    main()
