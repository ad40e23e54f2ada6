"""Tests when the lab opens a browser. A GenericBrowser runs in the terminal."""

import webbrowser

import pytest

from multipaxos.instruments.cli.lab_launcher import open_browser


@pytest.mark.parametrize(
    "browser, is_chosen_by_user, expected_opens",
    [
        (webbrowser.GenericBrowser("w3m"), False, 0),
        (webbrowser.GenericBrowser("mine"), True, 1),
        (webbrowser.BackgroundBrowser("firefox"), False, 1),
        (None, False, 0),
    ],
)
def test_a_text_mode_browser_is_opened_only_if_the_user_chose_it(
    monkeypatch: pytest.MonkeyPatch,
    browser: webbrowser.GenericBrowser | None,
    is_chosen_by_user: bool,
    expected_opens: int,
) -> None:
    opened_urls: list[str] = []

    def get() -> webbrowser.BaseBrowser:
        if browser is None:
            raise webbrowser.Error("could not locate runnable browser")
        return browser

    monkeypatch.setattr(webbrowser, "get", get)
    monkeypatch.delenv("BROWSER", raising=False)
    if is_chosen_by_user:
        monkeypatch.setenv("BROWSER", "mine %s")
    for browser_class in (webbrowser.GenericBrowser, webbrowser.BackgroundBrowser):
        monkeypatch.setattr(browser_class, "open", lambda _, url: opened_urls.append(url))

    open_browser("http://127.0.0.1:1/")

    assert opened_urls == ["http://127.0.0.1:1/"] * expected_opens
