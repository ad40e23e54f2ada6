"""Browser tests that a student's changes to a run stay, and look the same when shared."""

from pathlib import Path

import pytest
from harness.browser.launchers import running_lab
from harness.browser.page import Page
from tests.browser.moves import SCRIPT_FIELD, make_move, open_changed_scenario


def down_servers(page: Page) -> list[str | None]:
    page.wait_for_render()
    return [
        card.get_attribute("data-server") for card in page.find_all("#ring .is-down[data-server]")
    ]


def open_own_cluster(page: Page) -> None:
    page.open()
    page.press_on_page("2")
    page.click("[data-run=sandbox]")
    page.wait(lambda: page.title == "A cluster of your own", "the cluster")


def branch_names(page: Page) -> list[str]:
    return [name.text for name in page.find_all("#branches .one-line")]


@pytest.mark.sampled(every=2)
@pytest.mark.parametrize("place", ["end", "middle"])
def test_each_move_in_free_play_shows_at_once_and_stays(laptop: Page, place: str) -> None:
    open_own_cluster(laptop)
    if place == "middle":
        laptop.press_on_page(laptop.keys.HOME, "d", "d")

    make_move(laptop, "servers", "crash A")
    assert down_servers(laptop) == ["A"]
    make_move(laptop, "servers", "crash C")
    assert down_servers(laptop) == ["A", "C"]
    make_move(laptop, "time", "advance 1s")
    laptop.press_on_page(laptop.keys.END)

    assert down_servers(laptop) == ["A", "C"]
    assert len(branch_names(laptop)) == 2


def test_a_move_without_an_event_stays_too(laptop: Page) -> None:
    open_own_cluster(laptop)
    laptop.press_on_page(laptop.keys.HOME, "d", "d")

    make_move(laptop, "servers", "crash B before save")
    make_move(laptop, "servers", "crash C")

    assert "crash B before save" in laptop.value(SCRIPT_FIELD)


def test_a_move_waits_for_the_one_before_it(laptop: Page) -> None:
    open_own_cluster(laptop)
    laptop.click("[data-manual=servers] summary")

    laptop.run_js(
        "for (const button of arguments) button.click()",
        laptop.find("[data-command='crash A']"),
        laptop.find("[data-command='crash C']"),
    )

    laptop.wait(lambda: down_servers(laptop) == ["A", "C"], "both crashes")


def assert_own_branch_is_shown(page: Page) -> None:
    page.wait(lambda: page.title == "Crash C", "the student's branch")
    assert down_servers(page) == ["C"]
    assert len(branch_names(page)) == 2


def test_a_branch_survives_a_reload(laptop: Page) -> None:
    open_changed_scenario(laptop)

    laptop.driver.refresh()

    assert_own_branch_is_shown(laptop)


def test_back_returns_to_a_branch_from_another_scenario(laptop: Page) -> None:
    open_changed_scenario(laptop)
    laptop.click("#tab-scenarios")
    laptop.click("[data-scenario^='04_']")
    laptop.wait(lambda: "survives" in laptop.title, "the other scenario")

    laptop.driver.back()

    assert_own_branch_is_shown(laptop)
    laptop.driver.forward()
    laptop.wait(lambda: "survives" in laptop.title, "the other scenario again")


def test_back_returns_to_a_branch_from_the_story(laptop: Page) -> None:
    open_changed_scenario(laptop)
    laptop.click("[data-page=Story]")
    laptop.find("#picture .server")

    laptop.driver.back()

    assert_own_branch_is_shown(laptop)


def test_the_link_to_the_lab_returns_to_a_branch_from_the_exercises(laptop: Page) -> None:
    open_changed_scenario(laptop)
    laptop.click("[data-page=Exercises]")
    laptop.find(".practice-code")

    laptop.click("[data-page=Lab]")

    assert_own_branch_is_shown(laptop)
    assert laptop.find("#spacetime").is_displayed()
    laptop.click("[data-page=Exercises]")
    laptop.wait(lambda: laptop.text("#task"), "the exercise again")


def test_a_branch_survives_a_failed_check_of_an_exercise(laptop: Page) -> None:
    solution = (Path(__file__).parents[1] / "practice/solutions/promise.py").read_text()
    open_changed_scenario(laptop)
    laptop.click("[data-page=Exercises]")
    laptop.select_option(".practice-head select", "promise")
    laptop.run_js(
        "document.querySelector('.practice-code').select();"
        "document.execCommand('insertText', false, arguments[0]);",
        solution.replace("promised_id=number, acc", "promised_id=state.promised_id, acc"),
    )

    laptop.click("[data-practice=check]")
    laptop.wait(lambda: laptop.title == "What promise.py does", "the failing run")
    laptop.click("#tab-why")

    assert "crash C" in branch_names(laptop)


def test_the_story_keeps_its_place_during_a_visit_to_the_lab(laptop: Page) -> None:
    laptop.driver.get(laptop.url.replace("/lab?", "/story?") + "#3.5")
    laptop.find("body[data-frame='3.5']")
    laptop.click("[data-page=Lab]")
    laptop.wait_for_run()

    laptop.click("[data-page=Story]")

    assert laptop.find("body[data-frame]").get_attribute("data-frame") == "3.5"


def headlines(page: Page) -> tuple[str, str]:
    """Return the title and the caption."""
    page.wait_for_run()
    return page.title, page.text("#caption [aria-live]")


def test_a_shared_link_has_the_senders_title_and_caption(laptop: Page) -> None:
    open_changed_scenario(laptop)
    sent = headlines(laptop)
    laptop.press_on_page("5")
    laptop.click("[data-share=link]")
    link = laptop.wait(lambda: laptop.value("[data-share-text]"), "the link")

    laptop.driver.get("data:,")
    laptop.driver.get(link)

    assert headlines(laptop) == sent
    assert sent[0] == "Crash C"


@pytest.mark.parametrize("button, pattern", [("file", "*.html"), ("scenario-file", "*.txt")])
def test_a_shared_file_has_the_senders_title_and_caption(
    laptop: Page, tmp_path: Path, button: str, pattern: str
) -> None:
    open_changed_scenario(laptop)
    sent = headlines(laptop)
    laptop.download_to(tmp_path)
    laptop.press_on_page("5")
    laptop.click(f"[data-share={button}]")
    path = laptop.wait(lambda: next(tmp_path.glob(pattern), None), "the file")
    laptop.wait(lambda: path.stat().st_size and not list(tmp_path.glob("*.crdownload")), "all")

    if button == "file":
        laptop.driver.get(path.as_uri())
        assert headlines(laptop) == sent
    else:
        with running_lab("--script", str(path)) as url:
            laptop.driver.get(url)
            assert headlines(laptop) == sent
            laptop.driver.get("data:,")


def test_a_link_of_the_last_release_opens(
    laptop: Page, saved_by_last_release: dict[str, str]
) -> None:
    laptop.open(saved_by_last_release["link"])

    assert laptop.title.startswith("Happy path")
    assert down_servers(laptop) == ["C"]
    assert not laptop.text("#notice")
