"""The page of ``multipaxos attack --lab``: stepping through a program's run, and forking it."""

from pathlib import Path

import pytest
from selenium import webdriver
from selenium.webdriver.common.keys import Keys
from tests.attack.support import HASTY, server
from tests.browser.page import Page
from tests.browser.running import running_attack


def test_a_failure_is_stepped_through_and_forked(
    chromium: webdriver.Chrome, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Messages, log lines and state stay text; a fork can be undone."""
    monkeypatch.chdir(tmp_path)
    command = server(tmp_path, HASTY.replace('"got"', '"<b>got</b>"'))

    with running_attack("--milestone", "1", "--timeout", "100", "--", *command) as link:
        page = Page(chromium, link)

        def shows(selector: str, words: str) -> None:
            script = "return document.querySelector(arguments[0])?.textContent ?? ''"
            page.wait(lambda: words in page.run(script, selector) or None, f"{words} in {selector}")

        chromium.get(link)
        shows("#verdict", "Agreement: n")
        shows("#picture", "logs: <b>got</b> x")
        page.click("#current button")
        shows("#picture .is-now", "take value=")
        shows("#undo:not([hidden])", "Undo")
        page.click("#undo")
        shows("#position", "step 4 of 4")
        page.press_on_page(Keys.HOME, Keys.ARROW_RIGHT)
        shows("#position", "step 1 of 4")
        shows("#in-flight", "take value=")
        shows("#side dl:has(dd)", "last")
        page.click("[data-node=n2] h2 button:last-child")
        shows("[data-node=n2]", "n2 is down")
        shows("#picture .is-now", "n2 crashes")
