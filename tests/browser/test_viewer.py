"""
Browser tests of the lab.

The page draws a ring of cards, one per server, and a space-time diagram (CSS prefix ``st-``). In
CSS names, a wall is a partition, a wire is a message's path, a pill is a banner, and "aside" marks
what is not part of the current step. The key "d" jumps to the next decision, "f" fits the run into
the window, "n" and "b" step between captions, and digits open panels.
"""

from collections.abc import Mapping
from itertools import combinations
from urllib.parse import quote

import pytest
from harness.browser.page import Page

from multipaxos.instruments.lab.gallery import find_scenario, scenarios
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script import parse_script
from multipaxos.instruments.lab.script_runner import run_script

GO_TO_FIRST_DECISION_JS = """
const [name, script, done] = arguments;
const find = (selector) => document.querySelector(selector);
const frame = () => new Promise(requestAnimationFrame);
new MutationObserver(async (_, observer) => {
  if (find("[data-run=script]").value !== script) return;
  observer.disconnect();
  for (const key of ["Home", "d"])
    document.body.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true }));
  await frame().then(frame).then(frame);
  const strictly = { opacityProperty: true, visibilityProperty: true };
  const isDrawn = find("#spacetime [data-decision]")?.checkVisibility(strictly);
  done([find("h1").innerText, Number(find("#spacetime").dataset.at), isDrawn]);
}).observe(find("h1"), { attributes: true });
location.hash = `scenario=${name}`;
"""


def test_each_scenario_opens_and_shows_its_decision(page: Page) -> None:
    # The lab starts with the first scenario. Leave it, so that loading it changes the page.
    page.open_script("# Another run\npropose A x\n")
    for scenario in scenarios():
        title, position, is_drawn = page.driver.execute_async_script(
            GO_TO_FIRST_DECISION_JS, scenario.name, scenario.script
        )

        assert title == scenario.title
        assert position > 1, scenario.name
        assert is_drawn, scenario.name


def test_the_cause_of_a_step_is_explained_in_full(page: Page) -> None:
    script = find_scenario("04_value_survives_its_proposer").script
    # A mark gives a script command's position in the run's events.
    marks = script_run_to_json(run_script(script))["marks"]
    position = next(mark["events"] for mark in marks if mark["command"] == "deliver C->B Prepare")
    page.open(f"#script={quote(script, safe='')}&at={position}")
    assert page.find_all(".panel:not([hidden])") == [], "panels are closed until they are wanted"
    drawn = "return [...document.querySelectorAll('#spacetime text')].map((one) => one.textContent)"
    assert "Promise: had x (2.A)" in page.run_js(drawn)

    page.click("#tab-why")

    assert page.text("#panel-why h2").startswith("B promises 3.C")


def _title(name: str) -> str:
    return next(scenario.title for scenario in scenarios() if scenario.name == name)


@pytest.mark.parametrize(
    "name", ["08_delayed_accept", "13_master_election", "14b_lease_from_learning"]
)
def test_stepping_back_restores_the_exact_drawing(page: Page, name: str) -> None:
    page.emulate_media("prefers-reduced-motion", "no-preference")
    page.open(f"#scenario={name}")
    page.wait(lambda: page.title == _title(name), name)
    page.press_without_render("Home", *12 * ["ArrowRight"])
    before = page.drawn_svgs()

    page.press_on_page(*7 * [page.keys.ARROW_RIGHT])
    between = page.drawn_svgs()
    page.press_on_page(*7 * [page.keys.ARROW_LEFT])

    assert page.drawn_svgs() == before
    assert between != before


def test_a_shared_url_reproduces_the_run_and_position(page: Page) -> None:
    page.open("#scenario=09_partition_of_five")
    page.wait(lambda: page.title == _title("09_partition_of_five"), "the scenario")
    page.press_on_page(page.keys.HOME)
    page.press_on_page("d")
    before = page.drawn_svgs()
    page.click("#tab-share")
    page.click("[data-share=link]")
    url = page.wait(lambda: page.value("[data-share-text]"), "the link")

    page.open(url[url.index("#") :])
    page.wait(lambda: page.title == _title("09_partition_of_five"), "the same run")

    assert page.drawn_svgs() == before
    assert "token" not in url


def test_an_invalid_url_shows_an_error(page: Page) -> None:
    errors = {
        "#script=propose%20A%20x&at=99999": "The link asks for event 99999: this run has",
        "#script=propose%20A%20x&at=soon": "event “soon”: events are counted from 1",
        "#script=propose%20A%20x&speed=2": "asks for “speed”, which the lab does not know",
        "#foo=bar": "asks for “foo”, which the lab does not know",
        "#at=3": "The link names no run",
    }
    for fragment in ("#script=propose%20A%20x&at=99999", "#at=3"):
        page.open(fragment)
        assert errors[fragment] in page.text("#notice")

    for fragment, error in errors.items():
        page.click("#notice button")
        page.set_fragment(fragment)
        assert error in page.wait(lambda: page.text("#notice"), error)


def test_server_cards_never_overlap(page: Page) -> None:
    page.open()
    for size in ((1024, 624), (1024, 768), (1280, 756), (1440, 1056)):
        page.resize(*size)
        for servers in ("A B C D E", "A B C D E F G", "A B C D E F G H I"):
            page.show_script(f"servers {servers}\npropose A x\n")

            boxes = page.run_js(
                "return [...document.querySelectorAll('#ring .ring-box')]"
                ".map((box) => box.getBoundingClientRect().toJSON())"
            )

            assert len(boxes) == len(servers.split())
            assert not any(_overlap(*pair) for pair in combinations(boxes, 2)), size


def _overlap(box: Mapping[str, float], other: Mapping[str, float]) -> bool:
    return (
        box["left"] < other["right"]
        and other["left"] < box["right"]
        and box["top"] < other["bottom"]
        and other["top"] < box["bottom"]
    )


def test_the_membership_is_drawn(page: Page) -> None:
    page.open()
    # D is a spare server. It is "outside" until it is added; "fire" triggers one of its timers.
    script = "newcomers D\n"
    for commands, non_voters, column, line in (
        (("propose A x", "deliver all"), ["D: outside"], "is-outside", "from link 1 on: A, B, C"),
        (("add D", "deliver all"), ["D: expected"], "is-expected", "A, B, C; D expected"),
        (("fire D rejoin", "deliver all"), [], "is-up", "on: A, B, C, D"),
        (("remove B", "deliver all"), ["B: outside"], "is-outside", "on: A, C, D"),
    ):
        script += "".join(f"{command}\n" for command in commands)
        page.show_script(script)

        page.press_on_page("f")
        page.wait_for_render()

        cards = page.run_js(
            "return [...document.querySelectorAll('#ring .ring-server')].flatMap((card) =>"
            " ['expected', 'outside'].filter((name) => card.classList.contains(`is-${name}`))"
            ".map((name) => `${card.dataset.server}: ${name}`))"
        )
        assert cards == non_voters
        assert page.find_all(f"#spacetime .st-column.{column}") != []
        assert line in " | ".join(
            label.text for label in page.find_all("#spacetime .st-members text")
        )


def test_a_card_shows_pipelined_votes_until_its_server_reaches_their_links(page: Page) -> None:
    """These votes are on disk, so the crashed master's card shows them too."""
    script = find_scenario("25_pipelining").script
    page.open()

    for script_prefix, pipelined_votes in (
        (script.partition("propose C w")[0], ["early 3: y, 4: z"] * 2),
        (script, ["early 3: y, 4: z"]),
    ):
        page.show_script(script_prefix)
        page.press_on_page(page.keys.END)
        page.wait_for_render()

        assert [tab.text for tab in page.find_all("#ring .ring-early")] == pipelined_votes


def test_an_in_page_anchor_is_not_parsed_as_a_run(page: Page) -> None:
    page.open()
    page.set_fragment("#spacetime")
    page.wait_for_render()

    assert not page.find("#notice").is_displayed()


@pytest.mark.parametrize("fragment", ["", "#scenario=04_value_survives_its_proposer"])
def test_a_scenario_opens_at_its_start_and_a_custom_script_at_its_end(
    page: Page, fragment: str
) -> None:
    page.open(fragment)
    assert page.text("#caption .caption-words") == (
        "The servers are running. Nothing has happened yet."
    )

    page.show_script("# Own\npropose A x\ndeliver all\n")
    assert page.event_position == page.run_js(
        "return Number(document.querySelector('[data-time=slider]').max)"
    )


def test_markup_in_a_run_stays_text(page: Page) -> None:
    """A malicious URL must not be able to run code."""
    value = "<img/src=x/onerror=document.title=1><svg/onload=document.title=2>"
    script = f"# <b>bold</b> title\npropose A {value}\ndeliver all\n"

    page.open_script(script)

    assert page.title == "<b>bold</b> title"
    assert page.find_all("#spacetime img, #panel-why img, h1 b") == []
    assert "multipaxos lab" in page.driver.title


def test_an_invalid_script_shows_an_error(page: Page) -> None:
    page.driver.get(f"{page.url}#script=jump")

    notice = page.wait(lambda: page.text("#notice"), "a notice")

    assert "line 1, jump: 'jump' is not a command" in notice


def test_every_panel_and_the_help_are_reached_by_keys_alone(page: Page) -> None:
    page.open()
    for number, panel in enumerate(("why", "run", "scenarios", "practice", "share"), start=1):
        page.find(f"#tab-{panel}:not([hidden])")  # Some tabs appear after the run is drawn.
        page.press_on_page(str(number))
        page.wait(lambda panel=panel: page.find(f"#panel-{panel}").is_displayed(), panel)  # type: ignore[misc]

    page.press_on_page("?")
    page.wait(lambda: page.find("#help").is_displayed(), "the help")
    page.press(page.keys.ESCAPE)
    page.wait(lambda: not page.find("#help").is_displayed(), "the help is closed")


def test_tabbing_through_the_page_meets_no_focus_trap(page: Page) -> None:
    page.open()
    page.run_js(
        "window.met = [];"
        "addEventListener('focusin', ({target}) => window.met.push(target.id || target.tagName));"
    )
    page.press(*150 * [page.keys.TAB])
    focused = page.run_js("return window.met")

    assert {"theme", "help-open"} <= set(focused)
    assert len(set(focused)) > 5


def test_a_selected_event_is_explained(page: Page) -> None:
    page.open("#scenario=04_value_survives_its_proposer")
    page.wait(lambda: page.title == _title("04_value_survives_its_proposer"), "the scenario")
    page.press_on_page(page.keys.HOME)
    page.press_on_page("d")
    page.press_on_page("1")
    page.wait_for_render()

    why = page.wait(lambda: page.text("#panel-why"), "why")

    assert "chosen" in why
    assert "Paxos Made Simple" in why
    assert ".py" in why


@pytest.mark.parametrize("height", [624, 768], ids=["window", "full screen"])
def test_a_small_laptop_shows_the_explanation_and_the_ring(page: Page, height: int) -> None:
    is_in_view = """
        const paragraph = document.querySelector(".why-paragraph").getBoundingClientRect();
        const panel = document.querySelector("#panel-why").getBoundingClientRect();
        return paragraph.bottom <= panel.bottom;
    """
    page.resize(1366, height)
    page.open("#scenario=04_value_survives_its_proposer")
    page.wait(lambda: page.title == _title("04_value_survives_its_proposer"), "the scenario")

    page.press_on_page(page.keys.HOME, "d", "1")

    page.find(".why-paragraph")
    assert page.run_js(is_in_view)
    assert page.find("#ring").is_displayed()


def test_light_and_dark_differ_and_both_are_legible(page: Page) -> None:
    """The web accessibility guidelines ask for a contrast of 7 to 1."""
    backgrounds = set()
    page.open()
    for scheme in ("light", "dark"):
        page.emulate_media("prefers-color-scheme", scheme)
        page.wait_for_render()
        backgrounds.add(page.run_js("return getComputedStyle(document.body).backgroundColor"))

        assert page.contrast("h1") >= 7, scheme

    assert len(backgrounds) == 2


def test_reduced_motion_is_respected(page: Page) -> None:
    page.emulate_media("prefers-reduced-motion", "reduce")
    page.open()
    page.press_on_page("d")

    running_animations = page.run_js(
        "return document.getAnimations().filter((a) => a.playState === 'running').length"
    )
    assert running_animations == 0


def test_a_scenario_asks_its_question_before_it_shows_the_answer(page: Page) -> None:
    scenario = find_scenario("04_value_survives_its_proposer")
    page.open("#panel=scenarios")
    page.click(f'[data-scenario="{scenario.name}"]')
    page.wait(lambda: scenario.question in page.text(".scenario-question"), "the question")
    assert scenario.answer not in page.text(".scenario-question")

    page.click(".scenario-question summary")
    page.press_on_page("n", "n", "b")

    assert scenario.answer in page.text(".scenario-question")
    caption = next(line.caption for line in parse_script(scenario.script) if line.caption)
    page.wait(lambda: page.text("#caption .caption-words") == caption, caption)


OVERLAPPING_LABELS_JS = """
const boxes = [...document.querySelectorAll(".st-label, .st-pill-words")]
  .filter((one) => one.checkVisibility({ visibilityProperty: true }))
  .map((one) => [one.textContent, one.getBoundingClientRect()]);
const meet = (one, other) => one.left < other.right && other.left < one.right
  && Math.abs(one.top - other.top) < one.height / 2;
return boxes
  .filter(([, box], place) => boxes.slice(0, place).some(([, other]) => meet(box, other)))
  .map(([words]) => words);
"""


def test_no_labels_overlap_on_a_phone(page: Page) -> None:
    page.resize(390, 844)
    page.open()
    for name in ("09_partition_of_five", "19b_quorums_that_do_not_meet"):
        page.show(f"#scenario={name}", find_scenario(name).script)
        page.press_on_page(page.keys.END)
        page.wait_for_render()

        assert page.run_js(OVERLAPPING_LABELS_JS) == []
    assert "✗ two different values are chosen" in [
        element.text for element in page.find_all(".st-pill-words")
    ]


CROSSES_PARTITION_JS = """
const ends = (selector) => ["x1", "y1", "x2", "y2"]
  .map((name) => Number(document.querySelector(selector).getAttribute(name)));
const [x1, y1, x2, y2] = ends(".ring-wall-line");
const side = (x, y) => Math.sign((x2 - x1) * (y - y1) - (y2 - y1) * (x - x1));
const wires = [...document.querySelectorAll(".ring-message")]
  .map(({ dataset }) => ends(`[data-message="${dataset.message}"] .ring-wire`));
const [wall, began, , healed] = ends(".st-wall");
const arrows = [...document.querySelectorAll(".st-arrow .st-shaft")].map(({ points }) => points);
return [
  wires.map(([a, b, c, d]) => side(a, b) !== side(c, d)),
  arrows.map(([from, to]) => began < to.y && from.y < healed && from.x < wall !== to.x < wall),
];
"""
READ_LOGS_JS = """
return [...document.querySelectorAll("#logs tr")].slice(1).map((row) =>
  [...row.querySelectorAll("td:not(.is-open)")].map((td) => `${td.textContent} ${td.className}`));
"""


@pytest.mark.parametrize("name", ["09_partition_of_five", "12_lagging_server_catches_up"])
def test_no_message_is_drawn_beyond_a_partition(page: Page, name: str) -> None:
    page.open(f"#scenario={name}&at=90")

    in_ring, in_diagram = page.run_js(CROSSES_PARTITION_JS)

    assert set(in_ring) == set(in_diagram) == {False}


def test_an_undelivered_message_stops_before_the_partition_line(page: Page) -> None:
    page.resize(390, 844)
    page.open_script("servers A B C D E\npartition A B | C D E\npropose B x\n")

    in_ring, in_diagram = page.run_js(CROSSES_PARTITION_JS)

    assert set(in_ring) == set(in_diagram) == {False}


def test_only_the_messages_of_the_current_step_stand_out(page: Page) -> None:
    """The caption is about two Accepts and their answers."""
    page.open("#scenario=09_partition_of_five&at=90")

    kinds = [
        str(element.get_attribute("data-kind"))
        for element in page.find_all(".st-arrow:not(.is-aside)")
    ]

    assert sorted(kinds) == ["Accept", "Accept", "Accepted", "Accepted"]
    highlighted = page.find_all(".ring-message:not(.is-aside)")
    assert len(highlighted) == 1 < len(page.find_all(".ring-message"))


def test_messages_lost_in_bulk_do_not_hide_the_step(page: Page) -> None:
    """In this step A retransmits its Prepares, and then the script drops all messages."""
    page.open("#scenario=09_partition_of_five&at=130")

    kinds = [
        element.get_attribute("data-kind") for element in page.find_all(".st-arrow:not(.is-aside)")
    ]
    labels = [element.text for element in page.find_all(".st-label:not(.is-future, .is-future *)")]

    assert kinds == ["Prepare"] * 4
    assert "retransmit" in labels
    assert "Prepare 2.D" not in labels


def test_an_answer_shows_a_failed_condition_or_an_error(page: Page) -> None:
    commands = ("SET n x", "CAS n y z", "INCR n")
    # Use the key-value state machine. "ask A" sends a client's command to server A.
    page.open_script("state dictionary\n" + "".join(f"ask A {c}\ndeliver all\n" for c in commands))
    page.resize(1440, 1200)
    page.press_on_page(page.keys.END)
    page.wait_for_render()

    *_, condition, error = page.find_all("[data-kind=returned] .st-label")

    assert condition.text == "not done"
    assert error.text.startswith("ERR value")


def test_the_logs_show_who_is_behind(page: Page) -> None:
    """A has just decided link 4, B has only accepted it, and C is cut off."""
    page.open("#scenario=12_lagging_server_catches_up&at=170")

    decided = [f"{value} is-decided" for value in ("one", "two", "three", "four")]
    assert page.run_js(READ_LOGS_JS) == [decided, [*decided[:3], "four is-accepted"], decided[:1]]


def test_renewals_do_not_push_writes_out_of_the_logs(page: Page) -> None:
    # Elect a master, and let the network deliver messages automatically.
    page.open_script("master\nautomatic\nadvance 3s\npropose A x\nadvance 5s\n")
    page.press_on_page(page.keys.END)
    page.wait_for_render()

    election, write, renewal = page.run_js(READ_LOGS_JS)[0]

    assert write == "x is-decided"
    assert election == renewal


def test_the_logs_have_room_for_the_names_of_servers(page: Page) -> None:
    """Names often differ only at their ends."""
    page.open_script("servers server-1 server-2 server-3\npropose server-1 x\n")

    are_clipped = page.run_js(
        "return [...document.querySelectorAll('#logs [scope=row]')]"
        ".map((name) => name.scrollWidth > name.clientWidth)"
    )

    assert are_clipped == [False] * 3


def test_timers_do_not_cover_the_words_on_small_cards(page: Page) -> None:
    """With a master, the servers have the most timers."""
    page.open_script("servers A B C D E\nmaster\nautomatic\nadvance 3s\n")
    page.press_on_page(page.keys.END)
    page.wait_for_render()

    gaps = page.run_js("""
        return [...document.querySelectorAll(".ring-timer")].map((timer) =>
          timer.parentNode.querySelector(".ring-head").getBoundingClientRect().top
          - timer.getBoundingClientRect().bottom);
    """)

    assert min(gaps) >= 0


def test_a_three_way_partition_is_drawn_with_three_lines(page: Page) -> None:
    page.open_script("servers A B C D E\npartition A B | C | D E\npropose A x\n")

    crossings = page.run_js("""
        const walls = [...document.querySelectorAll(".ring-wall-line")];
        for (const wall of walls) wall.style.strokeDasharray = "none";
        const points = (wire) =>
          Array.from({ length: wire.getTotalLength() }, (_, at) => wire.getPointAtLength(at));
        return [...document.querySelectorAll(".ring-wire")].map((wire) =>
          points(wire).some((point) => walls.some((wall) => wall.isPointInStroke(point))));
    """)

    assert len(page.find_all(".ring-wall-line")) == 3
    assert page.find_all(".ring-wall rect") == []
    assert crossings == [False] * 4


def test_a_phone_shows_all_five_servers_and_the_current_event(page: Page) -> None:
    page.open("#scenario=09_partition_of_five&at=90")

    page.resize(390, 700)
    page.wait_for_render()

    view = page.find("#spacetime .st-scroll").rect
    # The names with the class "is-quiet" are those of clients.
    names = page.find_all("#spacetime .st-name:not(.is-quiet)")
    assert [0 < name.rect["x"] - view["x"] < view["width"] for name in names] == [True] * 5
    assert 0 < page.find("#spacetime .st-present line").rect["y"] - view["y"] < view["height"]


CLIPPED_LABELS_JS = """
const cutBy = (frame) => (label) => {
  const [inner, outer] = [label, frame].map((one) => one.getBoundingClientRect());
  return [outer.left, outer.right].some((edge) => inner.left + 1 < edge && edge < inner.right - 1);
};
const within = (frame, labels) => [...document.querySelectorAll(`${frame} ${labels}`)]
  .filter(cutBy(document.querySelector(frame)));
return [
  ...within("#tabs", "button"),
  ...within("#ring", "text"),
  ...within("#spacetime", ".st-name"),
  ...[...document.querySelectorAll(".caption-words")]
    .filter((words) => words.scrollHeight > words.clientHeight + 1),
].map((label) => label.textContent);
"""


@pytest.mark.parametrize("scenario", ["09_partition_of_five&at=90", "19b_quorums_that_do_not_meet"])
def test_a_phone_shows_the_caption_and_the_ring_together(page: Page, scenario: str) -> None:
    page.resize(390, 700)
    page.open(f"#scenario={scenario}")

    ring = page.find("#ring").rect
    time_bar = page.find("footer").rect

    assert 0 < page.find("#caption").rect["y"] < ring["y"]
    assert ring["y"] + ring["height"] <= time_bar["y"]
    assert page.run_js(CLIPPED_LABELS_JS) == []


def test_a_value_from_right_to_left_leaves_the_proposal_number_whole(page: Page) -> None:
    """The browser must not take the 2 of 2.A for a part of the value."""
    page.open_script("propose A \N{HEBREW LETTER SHIN}\ndeliver all\n")
    page.press_on_page(page.keys.HOME, "d")
    page.wait_for_render()

    value, number = page.run_js("""
        const words = document.querySelector(".st-chosen .st-pill-words");
        const shown = words.textContent.replace(/ +/g, " ");
        return ["\N{HEBREW LETTER SHIN}", "2.A"]
          .map((part) => words.getExtentOfChar(shown.indexOf(part)).x);
    """)

    assert value < number


def test_no_label_is_cut_in_the_middle_of_an_emoji(page: Page) -> None:
    page.open_script("propose A a" + "\N{GRINNING FACE}" * 20 + "\ndeliver all\n")

    assert page.run_js("return document.querySelector('main').textContent.isWellFormed()")
