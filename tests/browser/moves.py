"""What a student does to a run in the lab."""

from harness.browser.page import Page

SCRIPT_FIELD = "[data-run=script]"


def make_move(page: Page, menu: str, command: str) -> None:
    """Choose *command* in *menu*, and wait until the run has it."""
    before = page.value(SCRIPT_FIELD)
    page.click(f"[data-manual={menu}] summary")
    page.click(f"[data-manual={menu}] [data-command='{command}']")
    page.wait(lambda: page.value(SCRIPT_FIELD) != before, command)
    page.wait_for_render()


def open_changed_scenario(page: Page) -> None:
    """Open "Happy path", and crash C in the middle of it."""
    page.open("#scenario=01_happy_path")
    page.press_on_page("d")  # Jump to the decision.
    make_move(page, "servers", "crash C")


def play_with_bug(page: Page, scenario: str, bug: str) -> None:
    """Open *scenario*, choose *bug* in the panel "Run", and press "Play"."""
    page.open(f"#scenario={scenario}")
    page.press_on_page("2")
    page.select_option("[data-run=bug]", bug)
    page.click("[data-run=play]")
    page.wait(lambda: bug in page.title or page.text("#notice"), "an answer")
    page.wait_for_render()
