"""The exercises in the lab: the editor, the verdict, and the run beside it."""

import re
from pathlib import Path

from tests.browser.page import Page

RIGHT = (Path(__file__).parents[1] / "practice/solutions/promise.py").read_text()
WRONG = RIGHT.replace("promised_id=number, accepted", "promised_id=state.promised_id, accepted")


def open_exercises(page: Page) -> None:
    """Open the first exercise, as on a first visit."""
    page.open()
    page.run("localStorage.removeItem('multipaxos-practice')")
    page.open()  # The page reads what is stored only when it loads.
    page.go_to("#panel=practice")
    page.one(".practice-code")


def check(page: Page, source: str) -> str:
    """Have *source* checked, and return the headline of the verdict."""
    page.run(
        "document.querySelector('.practice-code').select();"
        "document.execCommand('insertText', false, arguments[0]);",
        source,
    )
    page.click("[data-practice=check]")
    return page.one(".practice-said h3").text


def test_the_editor_shows_all_instructions_highlighted(page: Page) -> None:
    """Nothing is cut off, in a narrow window either."""
    open_exercises(page)

    for width in (1440, 400):
        page.resize(width, 900)
        assert page.run(
            "const field = document.querySelector('.practice-code');"
            "return field.scrollWidth <= field.clientWidth"
            " && field.scrollHeight <= field.clientHeight + 1"
        )
    assert page.one(".practice-highlighted .is-name").text == "receive_prepare"
    assert "raise" in [each.text for each in page.all(".practice-highlighted .is-keyword")]


def test_a_broken_run_goes_when_the_solution_is_right(page: Page) -> None:
    """Until then it is shown, and the lines that gave the wrong answer are marked."""
    open_exercises(page)
    before = page.title

    assert check(page, WRONG) == "Not yet: two different values are chosen."
    assert page.title == "What promise.py does"
    pills = [each.text for each in page.all(".st-violated .st-pill-words")]
    assert any("two different values are chosen" in pill.lower() for pill in pills)
    assert not re.search(r"\bI\d+\b", " ".join([*pills, page.text(".lamps")]))
    marked = [each.text.strip() for each in page.all(".practice-highlighted .is-marked")]
    assert "acceptor.state = AcceptorState(" in marked

    assert check(page, RIGHT) == "Right."
    assert page.title == before
    assert not page.all(".is-marked, #branches [data-branch] ~ [data-branch]")
