"""Browser tests of playing a scenario with a deliberate bug."""

from harness.browser.page import Page
from tests.browser.moves import SCRIPT_FIELD, play_with_bug


def test_the_bugs_are_in_view_when_the_panel_opens(laptop: Page) -> None:
    laptop.open()

    laptop.press_on_page("2")

    assert laptop.is_in_view("[data-run=bug], [data-run=play]")


def test_a_script_that_no_longer_fits_plays_on(laptop: Page) -> None:
    play_with_bug(laptop, "01_happy_path", "no-phase-one")

    assert laptop.title == "Happy path, with the bug no-phase-one"
    assert "Try every order of events" in laptop.text("#notice")
    assert laptop.find_all("[data-lamp=I4][data-state=broken]")


def test_the_button_that_the_notice_names_is_in_view(laptop: Page) -> None:
    play_with_bug(laptop, "01_happy_path", "no-phase-one")

    assert laptop.text("[data-run=explore]") in laptop.text("#notice")
    assert laptop.is_in_view("[data-run=explore]")


def test_commands_that_were_left_out_return_without_the_bug(laptop: Page) -> None:
    play_with_bug(laptop, "01_happy_path", "no-phase-one")

    laptop.select_option("[data-run=bug]", "")
    laptop.click("[data-run=play]")

    laptop.wait(lambda: laptop.title == "Happy path" and not laptop.text("#notice"), "no bug")
    assert "\ndeliver A->B Prepare" in laptop.value(SCRIPT_FIELD)


def test_a_second_chosen_value_is_not_said_to_lack_a_majority(laptop: Page) -> None:
    play_with_bug(laptop, "04_value_survives_its_proposer", "own-value")

    assert laptop.find_all("[data-lamp=I1][data-state=broken]")
    assert laptop.find("[data-lamp=I7]").get_attribute("data-state") == "holds"
    assert "no majority" not in laptop.text("#spacetime")


def test_a_typing_mistake_is_an_error_also_with_new_settings(laptop: Page) -> None:
    laptop.open("#scenario=01_happy_path")
    laptop.press_on_page("2")
    laptop.fill(SCRIPT_FIELD, "master\npropose A x\ncrash Q\n")

    laptop.click("[data-run=play]")

    notice = laptop.wait(lambda: laptop.text("#notice"), "an answer")
    assert notice.startswith("line 3, crash Q: 'Q' is not a server")


def test_a_script_plays_on_after_an_exploration(laptop: Page) -> None:
    laptop.open("#scenario=01_happy_path")
    laptop.press_on_page("2")
    laptop.select_option("[data-run=bug]", "no-phase-one")
    laptop.click("[data-run=explore]")
    laptop.wait(lambda: "shortest" in laptop.title, "the exploration")

    laptop.click("[data-run=play]")

    assert "does not fit" in laptop.wait(lambda: laptop.text("#notice"), "an answer")
