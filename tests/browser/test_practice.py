"""
Browser tests of the coding exercises in the lab.

Internal invariant numbers, such as I1, must not be shown to the student.
"""

import re
from pathlib import Path

import pytest
from harness.browser.page import Page

CORRECT_SOLUTION = (Path(__file__).parents[1] / "practice/solutions/promise.py").read_text()
WRONG_SOLUTION = CORRECT_SOLUTION.replace(
    "promised_id=number, accepted", "promised_id=state.promised_id, accepted"
)


def open_exercises(page: Page) -> None:
    """Open the first exercise, as on a first visit."""
    page.open()
    page.run_js("localStorage.removeItem('multipaxos-practice')")
    page.open()  # The page reads what is stored only when it loads.
    page.set_fragment("#panel=practice")
    page.find(".practice-code")


def submit_solution(page: Page, source: str) -> str:
    """Have *source* checked, and return the headline of the verdict."""
    page.run_js(
        "document.querySelector('.practice-code').select();"
        "document.execCommand('insertText', false, arguments[0]);",
        source,
    )
    page.click("[data-practice=check]")
    return page.find(".practice-said h3").text


def test_the_editor_shows_all_instructions_highlighted(page: Page) -> None:
    open_exercises(page)

    for width in (1440, 400):
        page.resize(width, 900)
        assert page.run_js(
            "const field = document.querySelector('.practice-code');"
            "return field.scrollWidth <= field.clientWidth"
            " && field.scrollHeight <= field.clientHeight + 1"
        )
    assert page.find(".practice-highlighted .is-name").text == "receive_prepare"
    keywords = [element.text for element in page.find_all(".practice-highlighted .is-keyword")]
    assert "raise" in keywords


@pytest.mark.parametrize("height", [624, 768], ids=["window", "full screen"])
def test_a_small_laptop_shows_the_place_to_type_in_every_exercise(page: Page, height: int) -> None:
    is_in_view = """
        const line = [...document.querySelectorAll(".practice-highlighted > div")]
          .find((one) => one.textContent.includes("NotImplementedError")).getBoundingClientRect();
        const head = document.querySelector(".practice-head").getBoundingClientRect();
        const panel = document.querySelector("#panel-practice").getBoundingClientRect();
        return line.top >= head.bottom && line.bottom <= panel.bottom;
    """
    page.resize(1366, height)
    open_exercises(page)
    names = [option.get_attribute("value") for option in page.find_all(".practice-head option")]

    for name in names:
        page.select_option(".practice-head select", str(name))
        assert page.run_js(is_in_view), name


def test_the_counterexample_is_removed_once_the_solution_is_correct(page: Page) -> None:
    open_exercises(page)
    before = page.title

    assert submit_solution(page, WRONG_SOLUTION) == "Not yet: two different values are chosen."
    assert page.title == "What promise.py does"
    # "st" stands for the space-time diagram, and the lamps show which invariants hold.
    labels = [element.text for element in page.find_all(".st-violated .st-pill-words")]
    assert any("two different values are chosen" in label.lower() for label in labels)
    assert not re.search(r"\bI\d+\b", " ".join([*labels, page.text(".lamps")]))
    marked = [element.text.strip() for element in page.find_all(".practice-highlighted .is-marked")]
    assert "acceptor.state = AcceptorState(" in marked

    assert submit_solution(page, CORRECT_SOLUTION) == "Right."
    assert page.title == before
    assert not page.find_all(".is-marked, #branches [data-branch] ~ [data-branch]")
