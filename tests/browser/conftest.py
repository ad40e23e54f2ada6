"""Fixtures that open the lab, the web application that visualizes Paxos, in headless Chromium."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from harness.browser.launchers import (
    CHROMEDRIVER,
    CHROMIUM,
    SKIP_REASON,
    running_browser,
    running_lab,
)
from harness.browser.page import Page
from selenium import webdriver

LOW_CPU_OPTIONS = (
    # No tabs to redraw while a page loads, and no history or cache to write.
    "--app=data:,",
    "--incognito",
    # The same layout with a quarter of the pixels: nobody looks at them.
    "--force-device-scale-factor=0.5",
    "--disable-gpu-compositing",
    "--disable-software-rasterizer",
    # Animations run only in the tests that ask for them.
    "--force-prefers-reduced-motion",
    "--disable-smooth-scrolling",
    # Fewer processes, and no page kept alive after it is left.
    "--enable-features=NetworkServiceInProcess2",
    "--disable-features=BackForwardCache,RenderDocument,SpareRendererForSitePerProcess",
)
"""Options that save processor time."""
# Not Debian's script on the PATH: the driver would end only that, and leave the browser running.
HEADLESS_SHELL = shutil.which("chromium-headless-shell", path="/usr/lib/chromium")
"""Chromium's engine without a browser's windows and services. It can run in one process, too."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests in this directory, and skip them where there is no browser."""
    here = Path(__file__).parent
    for item in items:
        if here in item.path.parents:
            item.add_marker("browser")
            if not (CHROMIUM and CHROMEDRIVER):
                item.add_marker(pytest.mark.skip(reason=SKIP_REASON))


@pytest.fixture(scope="session")
def lab_url() -> Iterator[str]:
    """Start one lab for all tests, and yield its URL."""
    with running_lab() as url:
        yield url


@pytest.fixture(scope="session")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    """Start one browser for all tests."""
    home = tmp_path_factory.mktemp("browser")
    options = (*LOW_CPU_OPTIONS, "--single-process") if HEADLESS_SHELL else LOW_CPU_OPTIONS
    with running_browser(home, *options, width=1440, height=900, program=HEADLESS_SHELL) as driver:
        Page(driver, url="").resize()
        yield driver


@pytest.fixture
def page(chromium: webdriver.Chrome, lab_url: str) -> Iterator[Page]:
    """Yield a page object for the lab. Fail the test if it leaves an error on the console."""
    _drain_console_log(chromium)
    page = Page(chromium, lab_url)
    yield page
    # Restore the default window size and media features for the next test.
    page.resize()
    chromium.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": []})
    assert [entry for entry in _drain_console_log(chromium) if _is_error(entry)] == []


@pytest.fixture
def laptop(page: Page) -> Page:
    """Return the page in the window of a student's laptop."""
    page.resize(1366, 768)
    return page


@pytest.fixture(scope="session")
def saved_by_last_release() -> dict[str, str]:
    """Return a link that release 0.14.0 has made, and what it has stored of the exercises."""
    saved: dict[str, str] = json.loads(
        Path(__file__).with_name("saved_by_0.14.0.json").read_text(encoding="utf-8")
    )
    return saved


def _is_error(entry: Any) -> bool:
    # The browser logs each API request that the lab rejects, although the page handles the error.
    is_refusal = entry["source"] == "network" and "/api/" in entry["message"]
    return entry["level"] == "SEVERE" and not is_refusal


def _drain_console_log(chromium: webdriver.Chrome) -> list[Any]:
    """Return the console entries since the last call."""
    entries: list[Any] = chromium.get_log("browser")  # type: ignore[no-untyped-call]
    return entries
