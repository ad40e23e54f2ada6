"""
Tests the browser UI (``--lab``) of ``multipaxos attack``.

The program under test is a wrong solution to the first assignment (milestone) of our Paxos course.
"""

from pathlib import Path

import pytest
from harness.browser.launchers import running_attack
from harness.browser.page import Page
from selenium import webdriver
from selenium.webdriver.common.keys import Keys
from tests.attack.support import SOLUTION_WITHOUT_QUORUM, write_server


def test_a_failure_is_stepped_through_and_forked(
    chromium: webdriver.Chrome, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log line contains HTML, which must be shown as text."""
    monkeypatch.chdir(tmp_path)
    command = write_server(tmp_path, SOLUTION_WITHOUT_QUORUM.replace('"got"', '"<b>got</b>"'))

    with running_attack("--milestone", "1", "--timeout", "100", "--", *command) as url:
        page = Page(chromium, url)

        def wait_for_text(selector: str, text: str) -> None:
            script = "return document.querySelector(arguments[0])?.textContent ?? ''"
            page.wait(
                lambda: text in page.run_js(script, selector) or None, f"{text} in {selector}"
            )

        chromium.get(url)
        wait_for_text("#verdict", "Agreement: n")
        wait_for_text("#picture", "prints: <b>got</b> x")
        page.click("#current button")
        wait_for_text("#picture .is-now", "take value=")
        wait_for_text("#undo:not([hidden])", "Undo")
        page.click("#undo")
        wait_for_text("#position", "step 4 of 4")
        page.press_on_page(Keys.HOME, Keys.ARROW_RIGHT)
        wait_for_text("#position", "step 1 of 4")
        wait_for_text("#in-flight", "take value=")
        wait_for_text("#side dl:has(dd)", "last")
        page.click("[data-node=n2] h2 button:last-child")
        wait_for_text("[data-node=n2]", "n2 is down")
        wait_for_text("#picture .is-now", "n2 crashes")
