"""
Browser tests of the coding exercises in the lab.

Internal invariant numbers, such as I1, must not be shown to the student.
"""

import json
import re
from pathlib import Path

import pytest
from harness.browser.page import Page

from multipaxos.instruments.practice.catalogue import exercises

SOLUTIONS = Path(__file__).parents[1] / "practice/solutions"
CORRECT_SOLUTION = (SOLUTIONS / "promise.py").read_text()
WRONG_SOLUTION = CORRECT_SOLUTION.replace(
    "promised_id=number, accepted", "promised_id=state.promised_id, accepted"
)


def open_exercises(page: Page) -> None:
    """Open the first exercise, as on a first visit."""
    page.open()
    page.run_js("localStorage.removeItem('multipaxos-practice'); sessionStorage.clear()")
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


@pytest.mark.sampled(every=2)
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
    before = page.driver.title

    assert submit_solution(page, WRONG_SOLUTION) == "Not yet: two different values are chosen."
    assert page.title == "What promise.py does"
    # "st" stands for the space-time diagram, and the lamps show which invariants hold.
    labels = [element.text for element in page.find_all(".st-violated .st-pill-words")]
    assert any("two different values are chosen" in label.lower() for label in labels)
    assert not re.search(r"\bI\d+\b", " ".join([*labels, page.text(".lamps")]))
    marked = [element.text.strip() for element in page.find_all(".practice-highlighted .is-marked")]
    assert "acceptor.state = AcceptorState(" in marked

    assert submit_solution(page, CORRECT_SOLUTION) == "Right."
    assert page.driver.title == before
    assert not page.find_all(".is-marked, #branches [data-branch] ~ [data-branch]")


def choose_exercise(page: Page, name: str) -> None:
    page.select_option(".practice-head select", name)


def open_title(page: Page) -> str:
    """Return the open exercise's entry in the list, with its tick."""
    return str(page.find(".practice-head option:checked").get_attribute("text"))


def test_each_exercise_opens_with_its_task_in_place_of_the_diagram(laptop: Page) -> None:
    open_exercises(laptop)

    for name, exercise in exercises().items():
        choose_exercise(laptop, name)
        rule = exercise.skeleton.split("\n\n")[1].removesuffix('"""')
        assert " ".join(rule.split()) in " ".join(laptop.text("#diagrams").split())
        assert not laptop.find("#spacetime").is_displayed()
        assert laptop.is_in_view("#task > *"), name


def test_the_task_the_wrong_line_and_the_hint_are_in_view_together(laptop: Page) -> None:
    open_exercises(laptop)

    submit_solution(laptop, WRONG_SOLUTION)

    assert laptop.is_in_view(".practice-line.is-hint")
    assert laptop.is_in_view(".practice-highlighted :nth-child(1 of .is-marked)")
    assert laptop.is_in_view("#task > *")
    assert laptop.find("#spacetime").is_displayed()


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("other_exercise", ["acceptance", "quorum"])
def test_typing_in_another_tab_keeps_a_solution(laptop: Page, other_exercise: str) -> None:
    solution = (SOLUTIONS / "quorum.py").read_text()
    open_exercises(laptop)
    first_tab = laptop.driver.current_window_handle
    laptop.driver.switch_to.new_window("tab")
    other_tab = laptop.driver.current_window_handle
    try:
        laptop.driver.get(f"{laptop.url}#panel=practice")
        choose_exercise(laptop, other_exercise)
        laptop.driver.switch_to.window(first_tab)
        choose_exercise(laptop, "quorum")
        assert submit_solution(laptop, solution) == "Right."

        laptop.driver.switch_to.window(other_tab)
        laptop.find(".practice-code").send_keys(" ")
    finally:
        laptop.driver.switch_to.window(other_tab)
        laptop.driver.close()
        laptop.driver.switch_to.window(first_tab)
    laptop.driver.refresh()

    choose_exercise(laptop, "quorum")
    assert laptop.value(".practice-code").strip() == solution.strip()


def test_a_full_storage_does_not_bring_older_code_back(laptop: Page) -> None:
    open_exercises(laptop)
    laptop.find(".practice-code").send_keys("# saved")
    laptop.run_js(
        "Storage.prototype.setItem = () => { throw new DOMException('', 'QuotaExceededError'); }"
    )

    assert submit_solution(laptop, CORRECT_SOLUTION) == "Right."

    assert laptop.value(".practice-code") == CORRECT_SOLUTION
    assert "✓" in open_title(laptop)


def test_a_warning_shows_while_the_storage_refuses_the_work(laptop: Page) -> None:
    warning = "[data-practice=unsaved]"
    open_exercises(laptop)
    laptop.run_js(
        "window.setItem = Storage.prototype.setItem;"
        "Storage.prototype.setItem = () => { throw new DOMException('', 'QuotaExceededError'); }"
    )

    laptop.find(".practice-code").send_keys("# refused")
    assert "Your work is not saved" in laptop.text("#panel-practice")
    assert laptop.is_in_view(warning)

    laptop.run_js("Storage.prototype.setItem = window.setItem")
    laptop.find(".practice-code").send_keys(", then saved")
    assert laptop.text(warning) == ""


def test_starting_over_twice_keeps_a_solution(laptop: Page) -> None:
    open_exercises(laptop)
    submit_solution(laptop, CORRECT_SOLUTION)
    laptop.click("[data-practice=again]")
    laptop.find(".practice-code").send_keys("# a second try")
    laptop.click("[data-practice=again]")

    laptop.click("[data-practice=undo]")
    assert "# a second try" in laptop.value(".practice-code")
    laptop.click("[data-practice=undo]")

    assert laptop.value(".practice-code") == CORRECT_SOLUTION
    assert "✓" in open_title(laptop)


def test_a_reload_opens_the_exercise_that_was_open(laptop: Page) -> None:
    open_exercises(laptop)
    choose_exercise(laptop, "learner")

    laptop.driver.refresh()

    assert laptop.value(".practice-head select") == "learner"


@pytest.mark.parametrize("way", ["key", "button after a reload"])
def test_starting_over_can_be_undone_with_its_tick(laptop: Page, way: str) -> None:
    open_exercises(laptop)
    submit_solution(laptop, CORRECT_SOLUTION)
    laptop.click(".practice-head [data-practice=check] + button")
    assert "NotImplementedError" in laptop.value(".practice-code")
    assert "✓" not in open_title(laptop)

    if way == "key":
        laptop.find(".practice-code").send_keys(laptop.keys.CONTROL, "z")
    else:
        laptop.driver.refresh()
        laptop.click("[data-practice=undo]")

    assert laptop.value(".practice-code") == CORRECT_SOLUTION
    assert "✓" in open_title(laptop)


def test_solutions_of_the_last_release_open(
    laptop: Page, saved_by_last_release: dict[str, str]
) -> None:
    stored = saved_by_last_release["multipaxos-practice"]
    open_exercises(laptop)
    laptop.run_js("localStorage.setItem('multipaxos-practice', arguments[0])", stored)

    laptop.driver.refresh()

    choose_exercise(laptop, "acceptance")
    assert laptop.value(".practice-code") == "# begun"
    assert "✓" not in open_title(laptop)
    laptop.find(".practice-code").send_keys(" again")
    choose_exercise(laptop, "promise")
    assert laptop.value(".practice-code") == json.loads(stored)["promise"]["source"]
    assert "✓" in open_title(laptop)
