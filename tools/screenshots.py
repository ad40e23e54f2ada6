"""
Take the manual's screenshots of the lab, the web UI that visualizes Paxos: ``make screenshots``.

It starts the lab and a headless Chromium, navigates to each view as a user would, and writes
``docs/pictures/lab-VIEW-light.png`` and ``...-dark.png``.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path

import click
from harness.browser.launchers import running_browser, running_lab
from harness.browser.page import Page

PICTURES = Path(__file__).resolve().parents[1] / "docs/pictures"
SCHEMES = ("light", "dark")
WIDTH, HEIGHT = 1440, 1040


def show_inherited_value(page: Page) -> None:
    """Show the moment at which a new proposer adopts the value of an earlier proposer."""
    page.open("#scenario=04_value_survives_its_proposer")
    page.press_on_page(page.keys.HOME)
    page.press_on_page("d")
    page.press_on_page("1")


def show_two_masters(page: Page) -> None:
    """Show two servers that both believe that they are the master."""
    page.open("#scenario=14b_lease_from_learning")
    page.press_on_page(page.keys.END)
    page.press_on_page("1")


VIEWS: dict[str, Callable[[Page], None]] = {
    "inherited-value": show_inherited_value,
    "two-masters": show_two_masters,
}


def main() -> None:
    """Take all pictures."""
    PICTURES.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as home,
        running_lab() as link,
        running_browser(Path(home), width=WIDTH, height=HEIGHT) as driver,
    ):
        page = Page(driver, link)
        for scheme in SCHEMES:
            page.emulate_media("prefers-color-scheme", scheme)
            for name, show_view in VIEWS.items():
                show_view(page)
                page.run_js("document.activeElement.blur()")
                page.wait_for_render()
                path = PICTURES / f"lab-{name}-{scheme}.png"
                driver.save_screenshot(str(path))
                click.echo(f"wrote {path}")


if __name__ == "__main__":
    main()
