"""
Browser tests of the story.

In selectors, ``.words`` is the caption, ``.said`` is the feedback line, a star marks a chosen
value, and ``data-hand`` marks the buttons that control the playback of moves.
"""

from pathlib import Path

import pytest
from harness.browser.page import Page

from multipaxos.instruments.lab.story import chapter_parser
from multipaxos.instruments.lab.story.chapter_json import load_chapter_json
from multipaxos.instruments.lab.story.static_site import write_site

PHONE = (390, 844)
SHORT_PHONE = (374, 666)
"""375 by 667, rounded down to what a test can set."""
PROJECTOR = (1366, 768)


def open_story(page: Page, fragment: str = "") -> None:
    """Open the story with animations turned off."""
    page.emulate_media("prefers-reduced-motion", "reduce")
    page.driver.get(page.url.replace("/lab?", "/?") + fragment)
    page.find("#picture .server")


def go_to_frame(page: Page, name: str) -> None:
    """Navigate to the frame *name* through the URL fragment."""
    page.driver.execute_async_script(
        "const [name, done] = arguments;"
        "const look = () => (document.body.dataset.frame === name ? done() : setTimeout(look, 5));"
        "location.hash = name;"
        "look();",
        name,
    )


def wait_for_frame(page: Page, name: str) -> None:
    page.wait(lambda: page.run_js("return document.body.dataset.frame") == name or None, name)


def make_move(page: Page, target: str, verb: str) -> None:
    """Tap *target*, choose the move that begins with *verb*, and wait for the result."""
    page.click(target)
    page.click(f"[data-move^={verb}]")
    page.find("body:not(.is-busy)")


def test_navigation_works_and_a_wrong_answer_returns_to_its_question(page: Page) -> None:
    open_story(page)
    page.click("#next")
    wait_for_frame(page, "1.2")
    page.press_on_page(page.keys.PAGE_DOWN)
    wait_for_frame(page, "1.3")
    page.press_on_page(page.keys.PAGE_UP)
    wait_for_frame(page, "1.2")

    go_to_frame(page, "3.5")
    page.click('[data-answer="z"]')
    wait_for_frame(page, "3.5b1")  # The first frame of the wrong answer's branch.
    assert len(page.find_all(".is-wrong .star")) == 2
    page.click("#next")
    wait_for_frame(page, "3.5")
    page.click('[data-answer="x"]')
    wait_for_frame(page, "3.6")
    assert page.text(".said") == "Right: x"


def test_a_tap_changes_the_run_and_one_more_returns_to_the_story(page: Page) -> None:
    page.resize(*PHONE)
    open_story(page, "#3.5")
    caption = page.text(".words")

    make_move(page, "[data-server=B] .name", "crash")
    page.click("[data-hand=skip]")
    make_move(page, "[data-server=A] .name", "restart")
    assert page.text(".said") == "You restarted A."
    page.click("#back")
    page.wait(lambda: page.text(".said") == "You crashed B.", "the move before")
    page.click("#next")

    assert page.text(".words") == caption
    assert page.find_all("[data-server=B].is-up")


def test_a_challenge_can_be_won_with_the_keyboard(page: Page) -> None:
    open_story(page, "#1.10")
    page.run_js("document.querySelector('#picture').focus()")

    for sender in "AC":
        label = "return document.activeElement.ariaLabel ?? ''"
        while not page.run_js(label).startswith(f"{sender} to B"):
            page.press(page.keys.TAB)
        page.press(page.keys.ENTER, page.keys.ENTER)
        page.find("body:not(.is-busy)")

    page.wait(lambda: page.text(".said") == "You did it!", "the verdict")
    assert len(page.find_all(".is-wrong .star")) == 2
    page.press(page.keys.ESCAPE)
    assert page.text(".said") == "Your turn"


RECORD_NARRATION_JS = """
const words = document.querySelector("#words");
const picture = document.querySelector("#picture");
window.narration = [];
new MutationObserver(() => narration.push([words.innerText, picture.ariaLabel]))
  .observe(words, { childList: true, characterData: true, subtree: true });
"""


def test_a_solution_is_narrated_step_by_step_before_the_verdict(page: Page) -> None:
    open_story(page, "#1.10")
    page.emulate_media("prefers-reduced-motion", "no-preference")
    # A timer ends the first step, so polling could miss it.
    page.run_js(RECORD_NARRATION_JS)

    page.click("[data-hand=solve]")
    page.wait(lambda: "Here the rule is missing" in page.text("#words"), "the second step")
    narration = page.run_js("return narration")
    first_picture = next(label for words, label in narration if "B kept the ticket for x" in words)
    assert "Server B keeps the ticket for x" in first_picture
    assert "twice" not in page.text("#words")
    page.click("[data-hand=on]")  # Go on to the next step.

    page.wait(lambda: "The ticket is sold twice" in page.text("#words"), "the verdict")


def test_an_optional_branch_returns_to_the_main_path_and_old_urls_work(page: Page) -> None:
    open_story(page, "#7.13")
    page.click("#more a")
    wait_for_frame(page, "7.14")
    for name in ("7.13", "7.15"):
        page.click("#next")
        wait_for_frame(page, name)

    page.run_js("location.hash = '9.8'")
    wait_for_frame(page, "9.9")


SMALLEST_FONT_JS = """
return Math.min(...[...document.querySelectorAll("#picture text")].map((text) =>
  parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a));
"""


def test_text_stays_readable_with_five_servers_on_a_short_phone(page: Page) -> None:
    page.resize(*SHORT_PHONE)
    open_story(page, "#4.6")
    assert page.run_js(SMALLEST_FONT_JS) >= 10

    go_to_frame(page, "9.9")
    make_move(page, "[aria-label^='A to B']", "copy")  # Deliver a duplicate.
    assert page.run_js(SMALLEST_FONT_JS) >= 10


def test_majorities_and_sliders_can_be_dragged(page: Page) -> None:
    open_story(page, "#1.6")
    page.click("[data-count='7']")
    # Each band encloses a majority of servers, one for the value x and one for z.
    page.drag(".band.is-x", (0.5, 0.1), (0.1, 0.1))
    page.run_js("document.querySelector('.band.is-z').focus()")
    page.press(*3 * [page.keys.ARROW_RIGHT])
    assert page.text(".result") == "D is still in both: 4 + 4 is more than 7."

    go_to_frame(page, "7.14")
    page.drag("#slider", (0.02, 0.5), (0.9, 0.5))
    page.press(page.keys.ARROW_RIGHT)
    assert "out of date" in page.text(".result")
    assert page.find_all(".customer.is-wrong")


def test_a_frame_shows_its_code_on_request(page: Page) -> None:
    open_story(page, "#2.4")

    page.click("#show-code")

    assert page.text("#code h2").startswith("example/replicated_value.py, line ")
    assert page.text("#code pre").startswith("def receive_prepare(")


# #say holds the caption and the answers, #way is the navigation bar, and a .card shows a server's
# state. An .outline surrounds a group of servers.
LAYOUT_FLAWS_JS = """
const [frames, done] = arguments;
const all = (selector) => [...document.querySelectorAll(selector)];
const box = (element) => element.getBoundingClientRect();
const boxes = (selector) =>
  all(selector).filter((one) => one.checkVisibility({ visibilityProperty: true })).map(box);
const isTouched = (shape, gap) => all(".outline").some((line) => {
  const { left, right, top, bottom } = box(shape);
  const toPicture = line.getScreenCTM().inverse();
  const corners = [left - gap, right + gap].flatMap((x) =>
    [top - gap, bottom + gap].map((y) => new DOMPoint(x, y).matrixTransform(toPicture)));
  return new Set(corners.map((corner) => line.isPointInFill(corner))).size > 1;
});
const checks = {
  "off the screen": () => boxes("#say > *, #next, #back, #to-lab, #picture").some((one) =>
    one.left < -1 || one.top < -1 || one.right > innerWidth + 1 || one.bottom > innerHeight + 1),
  "server or rule out of view": () => boxes(".face, .card, #rules a").some((one) =>
    one.top < boxes("figure")[0].top - 1 || one.bottom > boxes("figure")[0].bottom + 1),
  "under the buttons": () => boxes("#say > *").some((one) => one.bottom > boxes("#way")[0].top),
  "picture on the words": () =>
    boxes(".outline, .card").some((one) => one.bottom > boxes("#words")[0].top),
  "small target": () => boxes("button, summary, #to-lab, input").some((one) =>
    Math.min(one.width, one.height) < 43.5),
  "line through a customer": () => all(".customer > *").some((one) => isTouched(one, 1)),
  "line against a card": () => all(".card").some((one) => isTouched(one, 4)),
  "messages overlap": () => boxes(".message").some((one, index, others) =>
    others.slice(0, index).some(({ left, right, top, bottom }) =>
      one.left < right && left < one.right && one.top < bottom && top < one.bottom)),
};
const after = (action) => new Promise((resolve) => {
  const observer = new MutationObserver(() => resolve(observer.disconnect()));
  observer.observe(document.body, { attributeFilter: ["data-frame"] });
  action();
});
const show = (name) => document.body.dataset.frame === name || after(() => {
  history.replaceState(null, "", `#${name}`);
  dispatchEvent(new Event("hashchange"));
});
(async () => {
  const flaws = [];
  for (const [name, asked, answer] of frames) {
    await show(asked ?? name);
    if (asked) await after(() => document.querySelector(`[data-answer="${answer}"]`).click());
    for (const [flaw, has] of Object.entries(checks)) if (has()) flaws.push(`${name}: ${flaw}`);
  }
  return flaws;
})().then(done, (error) => done(String(error)));
"""


@pytest.mark.release
def test_every_frame_fits_a_phone_and_a_projector(page: Page) -> None:
    """A frame that follows a question is reached by answering, as it then shows the answer too."""
    frames = [
        frame
        for chapter in chapter_parser.chapters()
        for frame in load_chapter_json(chapter.number)["frames"]
    ]
    routes = {frame["name"]: [frame["name"]] for frame in frames}
    for frame in frames:
        for answer in frame.get("question", {"answers": []})["answers"]:
            routes[answer["to"]] = [answer["to"], frame["name"], answer["words"]]
    open_story(page)

    for size in (SHORT_PHONE, PHONE, PROJECTOR):
        page.resize(*size)
        assert page.driver.execute_async_script(LAYOUT_FLAWS_JS, [*routes.values()]) == [], size


def test_a_rule_at_the_end_leads_back_to_its_picture(page: Page) -> None:
    open_story(page, "#10.5")
    page.click("#next")
    wait_for_frame(page, "10.6")
    assert page.find_all("#picture .server") == []

    page.click("#rules li:first-child a")
    wait_for_frame(page, "2.4")

    assert (page.find_all("#rules li"), page.find("#picture .server").is_displayed()) == ([], True)


def test_the_story_works_with_a_keyboard_and_a_screen_reader(page: Page) -> None:
    open_story(page, "#3.4")
    page.find("#next").send_keys(page.keys.ENTER)
    wait_for_frame(page, "3.5")
    assert page.run_js("return document.activeElement.ariaLabelledByElements?.[0].innerText") == (
        "What may C propose?"
    )
    page.press(page.keys.TAB)
    page.press(page.keys.ENTER)
    wait_for_frame(page, "3.6")
    assert page.run_js("return document.activeElement.id") == "next"

    for name, described in {
        "1.1": "Server A has one ticket.",
        "4.11": "A majority, promised 3.D: C, D, E.",
        "3.7": "A majority: A, B. A majority: B, C.",
        "4.2": "The network is split between B and C.",
        "7.15": "was told z, which is out of date",
    }.items():
        go_to_frame(page, name)
        assert described in page.run_js("return document.querySelector('#picture').ariaLabel")


def test_a_message_arrives_before_its_effect_unless_motion_is_reduced(page: Page) -> None:
    # .is-pointed is the outline around the servers that a frame highlights.
    first_picture = """
        const done = arguments[0];
        const look = () => [
          ...[".star", ".is-pointed"].map((part) => document.querySelector(part) !== null),
          document.getAnimations().length,
        ];
        new MutationObserver(() => done(look())).observe(document.body, { attributes: true });
        document.querySelector("#next").click();
    """
    open_story(page, "#4.3")
    assert page.driver.execute_async_script(first_picture) == [True, True, 0]

    go_to_frame(page, "4.3")
    page.emulate_media("prefers-reduced-motion", "no-preference")
    assert page.driver.execute_async_script(first_picture)[:2] == [False, False]
    page.find(".is-pointed ~ .choice .star")


# #spacetime is the lab's message sequence diagram.
IS_DECISION_VISIBLE_JS = """
const star = document.querySelector("#spacetime [data-decision]").getBoundingClientRect();
const view = document.querySelector("#spacetime .st-scroll").getBoundingClientRect();
return star.top >= view.top + 24 && star.bottom <= view.bottom; // Names of columns cover the top.
"""


def test_the_lab_opens_at_the_same_event_as_the_story(page: Page) -> None:
    open_story(page, "#3.5")
    frame = next(frame for frame in load_chapter_json(3)["frames"] if frame["name"] == "3.5")

    page.click("#to-lab")
    page.wait_for_run()

    assert page.event_position == frame["at"]
    assert page.title == "The proposer dies"
    assert page.find_all("#spacetime [data-fate=dropped]") == []
    page.wait_for_render()
    assert page.run_js(IS_DECISION_VISIBLE_JS)
    page.driver.get(page.url.replace("/lab?", "/?") + "#scenario=01_happy_path")
    page.wait_for_run()
    page.click("[data-page=Story]")
    wait_for_frame(page, "3.5")


def test_the_story_can_be_read_from_a_disk(page: Page, tmp_path: Path) -> None:
    write_site(tmp_path)
    page.driver.get(f"{(tmp_path / 'index.html').as_uri()}#10.1")
    wait_for_frame(page, "10.1")
    make_move(page, "[data-server=A] .name", "crash")
    assert "it can be looked at, and not changed" in page.text(".words")
    go_to_frame(page, "3.5")

    page.click("#to-lab")
    page.wait_for_run()

    assert page.event_position == next(
        frame["at"] for frame in load_chapter_json(3)["frames"] if frame["name"] == "3.5"
    )


@pytest.mark.parametrize(
    "frame, words",
    [
        ("6.3", ["Promise 2.C"]),
        ("7.1", ["Prepare", "Accept"]),
        ("7.24", ["Please propose this"]),
        ("8.6", ["Accepted"]),
        ("8.7", ["No: 3.C"]),
    ],
)
def test_a_picture_shows_the_messages_that_its_text_names(
    laptop: Page, frame: str, words: list[str]
) -> None:
    open_story(laptop, f"#{frame}")
    wait_for_frame(laptop, frame)

    drawn = str(laptop.find("#picture").get_attribute("textContent"))

    assert [word for word in words if word not in drawn] == []
