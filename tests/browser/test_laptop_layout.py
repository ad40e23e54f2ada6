"""Browser tests that nothing in the lab is hidden or cut off on a laptop's screen."""

import pytest
from harness.browser.page import Page
from tests.browser.moves import make_move


@pytest.mark.parametrize("panel", ["why", "run", "scenarios", "share"])
def test_the_logs_stay_in_view_beside_a_panel(laptop: Page, panel: str) -> None:
    laptop.open()

    laptop.click(f"#tab-{panel}")

    assert laptop.is_in_view("#logs")


def test_the_code_in_why_is_not_cut_off(laptop: Page) -> None:
    laptop.open("#scenario=04_value_survives_its_proposer")

    laptop.press_on_page("d", "1")

    code = laptop.find(".why-code pre")
    assert code.get_property("scrollWidth") == code.get_property("clientWidth")
    assert code.get_property("scrollHeight") == code.get_property("clientHeight")


def test_the_tabs_of_many_branches_are_in_view(laptop: Page) -> None:
    laptop.open("#scenario=01_happy_path")

    for command in ("crash A", "crash B", "crash C", "pause A"):
        laptop.press_on_page(laptop.keys.HOME, "d")
        make_move(laptop, "servers", command)
        assert laptop.is_in_view("#branches .branch")
        laptop.click("[data-branch='0']")


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("panel", ["", "why", "run"])
def test_the_menus_of_five_servers_stay_in_the_window(laptop: Page, panel: str) -> None:
    laptop.open_script("servers A B C D E\npropose A x\npropose E y\n")
    if panel:
        laptop.click(f"#tab-{panel}")

    for menu in ("messages", "servers", "timers", "network", "clients", "time"):
        laptop.click(f"[data-manual={menu}] summary")
        assert laptop.is_in_view("[open] > .manual-body"), menu
        laptop.press(laptop.keys.ESCAPE)
