"""
Browser tests of changing, comparing and exporting runs in the lab.

In selectors, ``#spacetime`` is the space-time diagram, ``#ring`` shows the servers in a circle, a
wall is a partition, and a lamp shows whether an invariant holds: I1 is agreement, I3 that promises
are kept, and I8 that state is saved before it is sent. The keys 1, 2 and 5 open the panels for
explanations, the run's settings, and sharing.
"""

from functools import partial
from pathlib import Path
from typing import Any

import pytest
from harness.browser.page import Page

from multipaxos.instruments.lab import Simulation

TWO_PROPOSALS_SCRIPT = "# Begun\npropose A x\npropose B y\n"


def branch_count(page: Page) -> int:
    """Return how many runs are open."""
    return len(page.find_all("#branches [data-branch]"))


def wait_for_branch(page: Page) -> None:
    """Wait until a second run is open, and drawn."""
    page.wait(lambda: branch_count(page) == 2, "a branch")
    page.wait_for_render()


def decision_count(page: Page) -> int:
    """Return how many decisions the diagram shows."""
    return len(page.find_all("#spacetime [data-decision]"))


# -------------------------------------------------------------------------------------------- forks


def test_dropping_a_message_forks_the_run_and_keeps_the_original(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.click("[data-manual=messages] summary")  # Open a menu of manual interventions.
    page.click("[data-manual=messages] [data-command^='drop #']")

    wait_for_branch(page)
    # Use a single query, because the diagram may be redrawn between two.
    is_lost = (
        "return document.querySelector('#spacetime [data-fate=dropped]')"
        "?.checkVisibility({opacityProperty: true, visibilityProperty: true});"
    )
    page.wait(lambda: page.run_js(is_lost), "the loss")
    page.press_on_page("[")  # Show the previous branch.
    page.wait(lambda: not page.find_all("#spacetime [data-fate=dropped]"), "the run before")


def test_playback_continues_after_an_intervention(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.click("[data-manual=servers] summary")
    page.click("[data-manual=servers] [data-command='crash C']")
    wait_for_branch(page)
    changed_at = page.event_position

    page.press_on_page(page.keys.SPACE)

    position = page.wait(
        lambda: page.event_position != changed_at and page.event_position, "a step"
    )
    assert position > changed_at
    assert "advance" in page.value("[data-run=script]")


def test_the_diagram_stops_redrawing_when_idle(page: Page) -> None:
    """The row of branches gives the diagram a fractional height, which must not cause redraws."""
    page.emulate_media("prefers-reduced-motion", "no-preference")
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.click("[data-manual=messages] summary")
    page.click("[data-manual=messages] [data-command^='drop #']")
    wait_for_branch(page)
    page.wait_for_render()

    changes = page.driver.execute_async_script(
        "const done = arguments[0]; let [frames, changes] = [0, 0];"
        "const observer = new MutationObserver((seen) => { changes += seen.length; });"
        "observer.observe(document.querySelector('#spacetime'),"
        "  { subtree: true, childList: true, attributes: true });"
        "const next = () => (++frames < 12 ? requestAnimationFrame(next) : done(changes));"
        "next();"
    )

    assert changes == 0


def test_a_run_in_virtual_time_can_be_forked_midway(page: Page) -> None:
    # "automatic" delivers messages without further commands, and "advance" lets time pass.
    page.open_script("# Alone\nseed 5\nautomatic\npropose A x\nadvance 3s\n")
    page.press_without_render("Home", *9 * ["ArrowRight"])
    page.click("[data-manual=servers] summary")
    page.click("[data-manual=servers] [data-command='crash B']")

    wait_for_branch(page)
    page.press_on_page(page.keys.END)
    page.wait(lambda: decision_count(page) == 1, "A and C decide without B")
    assert page.find("#ring [data-server=B].is-down").is_displayed()


def test_a_message_can_be_selected_and_delivered_by_keyboard(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.run_js("document.querySelector('#ring [data-message]').focus()")
    page.press(page.keys.ENTER)
    page.wait(lambda: page.find_all(".manual-quick [data-command^='deliver #']"), "its commands")
    page.run_js("document.querySelector('.manual-quick [data-command^=\"deliver #\"]').focus()")
    page.press(page.keys.ENTER)

    wait_for_branch(page)
    assert page.find_all("#spacetime [data-fate=delivered]")
    assert focus_is_in(page, "#spacetime, .manual-quick")


def focus_is_in(page: Page, selector: str) -> bool:
    """Return whether the focused element or one of its ancestors matches *selector*."""
    return bool(page.run_js("return !!document.activeElement.closest(arguments[0])", selector))


def test_focus_returns_to_the_menu_after_an_intervention_by_keyboard(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.run_js("document.querySelector('[data-manual=clients] summary').focus()")
    page.press(page.keys.ENTER)
    page.find("[data-client=value]").send_keys("z", page.keys.ENTER)

    wait_for_branch(page)
    assert not page.find_all("[data-manual][open]")
    assert focus_is_in(page, "[data-manual=clients] summary")


@pytest.mark.parametrize(
    "menu, button",
    [
        ("clients", "[data-client=read]"),
        ("timers", "[data-clock=A]"),
        ("network", "[data-command=block]"),
        ("messages", "[data-command^='drop #']"),
    ],
)
def test_focus_moves_to_the_picture_after_an_intervention_by_pointer(
    page: Page, menu: str, button: str
) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.click(f"[data-manual={menu}] summary")
    page.click(f"[data-manual={menu}] {button}")

    wait_for_branch(page)
    assert not page.find_all("[data-manual][open]")
    assert focus_is_in(page, "#spacetime .st-scroll")


def test_dragging_a_line_between_servers_partitions_them(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.drag("#ring svg", (0.08, 0.5), (0.92, 0.45))

    wait_for_branch(page)
    assert page.find_all("#ring .ring-wall")
    assert "partition" in page.run_js("return document.querySelector('[data-run=script]').value")


def test_two_settings_are_compared_side_by_side(page: Page) -> None:
    """The bug breaks the script's ``expect`` line, which the comparison must ignore."""
    script = "# One proposer\npropose A x\ndeliver A->B Prepare\nexpect promised B 2.A\n"
    page.open_script(script + "deliver B->A Promise\n")
    page.press_on_page("2")
    page.select_option("[data-run=bug]", "forgetful-acceptor")
    page.click("[data-run=compare]")

    page.wait(lambda: page.find("#compared").is_displayed(), "two diagrams")
    page.wait_for_render()
    assert page.find_all("#compared [data-event]")
    assert page.find_all("[data-lamp=I8][data-state=broken]")
    assert page.title == "One proposer, with the bug forgetful-acceptor"


def test_strategies_are_switched_on_and_off(page: Page) -> None:
    custom_strategy = "tests.strategies.own:Favourite"
    page.open_script(f"# Mine\nwith {custom_strategy}\npropose A x\n")
    page.press_on_page("2")
    for name in ("thrifty", "replay"):  # By default, the first is off and the second is on.
        page.click(f"[data-strategy='{name}']")

    assert f"with {custom_strategy} thrifty\nwithout replay\n" in page.value("[data-run=script]")

    for name in ("thrifty", "replay", custom_strategy):
        page.click(f"[data-strategy='{name}']")
    assert "with" not in page.value("[data-run=script]")
    assert focus_is_in(page, ".run-switches")


@pytest.mark.parametrize("width", [1024, 1440])
def test_a_comparison_can_be_closed_by_button_or_key(page: Page, width: int) -> None:
    page.resize(width)
    page.open_script(TWO_PROPOSALS_SCRIPT)
    for close in ("button", "key"):
        page.press_on_page("2")
        page.click("[data-run=compare]")
        page.wait(lambda: page.find("#compared").is_displayed(), "two diagrams")
        page.wait_for_render()
        selector = "#side" if width > 1279 else "[data-compare=close]"
        assert page.run_js("return !!document.activeElement.closest(arguments[0])", selector)
        if close == "button":
            page.click("[data-compare=close]")
            assert page.run_js("return document.activeElement.matches('#spacetime .st-scroll')")
        else:
            page.press_on_page(page.keys.ESCAPE)
        page.wait(lambda: not page.find("#compared").is_displayed(), "one diagram")
        assert page.find("#ring").is_displayed()


def test_an_exploration_opens_the_shortest_failure_of_the_chosen_bug(page: Page) -> None:
    page.open_script(f"bug no-phase-one\n{TWO_PROPOSALS_SCRIPT}")
    page.press_on_page("2")

    page.click("[data-run=explore]")

    wait_for_branch(page)
    assert "Agreement breaks after 4 steps" in page.text("[data-run=explored]")
    assert page.find_all("[data-lamp=I1][data-state=broken]")
    assert page.value("[data-run=bug]") == "no-phase-one"


def test_clicking_a_violated_invariant_explains_the_violation(page: Page) -> None:
    page.open("#scenario=18_two_memberships")
    page.wait(lambda: "Two memberships" in page.title, "the scenario")
    page.press_on_page(page.keys.END)
    page.wait(lambda: page.find_all("[data-lamp=I1][data-state=broken]"), "I1 is broken")

    page.click("[data-lamp=I1]")

    page.wait(lambda: "two values are chosen" in page.text("#panel-why"), "the sentence")
    assert page.find("[data-lamp=I3]").get_attribute("data-state") == "holds"


def test_an_invalid_script_shows_an_error_and_keeps_the_run(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.press_on_page("2")
    page.fill("[data-run=script]", "propose Z x\n")
    page.click("[data-run=play]")

    page.wait(lambda: "'Z' is not a server" in page.text("#notice"), "the sentence")
    assert page.title == "Begun"


# ------------------------------------------------------------------------------------------ sharing


def test_a_saved_file_opens_from_disk_with_the_network_off(page: Page, tmp_path: Path) -> None:
    page.open("#scenario=04_value_survives_its_proposer")
    page.wait(lambda: "survives" in page.title, "the scenario")
    page.download_to(tmp_path)
    page.press_on_page("5")
    page.click("[data-share=file]")
    path = page.wait(lambda: next(tmp_path.glob("*.html"), None), "the file")
    page.wait(lambda: not list(tmp_path.glob("*.crdownload")), "all of it")

    page.set_offline(True)
    page.driver.get(path.as_uri())
    page.wait_for_run()
    page.press_on_page(page.keys.HOME)
    page.press_on_page("d")  # Jump to the next decision.
    page.press_on_page("1")
    page.wait_for_render()

    assert decision_count(page) == 1
    assert "chosen" in page.text("#panel-why")
    assert page.find_all("#ring [data-server=A]")
    assert page.find_all("[data-lamp=I1][data-state=holds]")
    page.set_offline(False)


def test_a_copied_test_passes_as_it_stands(page: Page) -> None:
    page.open("#scenario=08_delayed_accept")
    page.wait(lambda: "delayed Accept" in page.title, "the scenario")
    page.press_on_page("5")
    page.click("[data-share=test]")
    source = page.wait(lambda: page.value("[data-share-text]"), "the test")

    namespace: dict[str, Any] = {}
    exec(compile(source, "copied.py", "exec"), namespace)  # noqa: S102 - it is what was copied
    (test,) = [value for name, value in namespace.items() if name.startswith("test_")]
    test()


@pytest.mark.parametrize("kind, magic_bytes", [("svg", b"<svg"), ("png", b"\x89PNG")])
def test_a_picture_is_saved(page: Page, tmp_path: Path, kind: str, magic_bytes: bytes) -> None:
    page.open()
    page.download_to(tmp_path)
    page.press_on_page("5")
    page.click(f"[data-share=run-{kind}]")

    path = page.wait(lambda: next(tmp_path.glob(f"*.{kind}"), None), "the picture")
    page.wait(lambda: path.stat().st_size > 0, "its bytes")
    assert path.read_bytes().startswith(magic_bytes)


def test_a_partition_is_drawn_once_and_disables_delivery_across_it(page: Page) -> None:
    page.open_script("propose A x\npartition A | B C\n")
    page.wait(lambda: page.find_all("#ring [data-wall=across]"), "the wall")
    page.click("[data-manual=messages] summary")

    deliver = page.wait(
        lambda: page.find("[data-manual=messages] [data-command^='deliver #']"), "its commands"
    )

    assert len(page.find_all("#ring .ring-wall")) == 1
    assert not deliver.is_enabled()
    assert "heal the network" in str(deliver.get_attribute("title"))
    assert page.find("[data-manual=messages] [data-command^='drop #']").is_enabled()


def test_the_network_menu_shows_the_partition_that_is_in_force(page: Page) -> None:
    def groups() -> list[str]:
        fields = page.find_all("[aria-label^='Group of']")
        return [str(field.get_attribute("value")) for field in fields]

    page.open_script("propose A x\npartition A C | B\n")
    page.click("[data-manual=network] summary")
    page.wait(lambda: groups() == ["1", "2", "1"] or None, "B on the other side")

    page.show_script("propose A y\n")

    assert page.run_js("return document.querySelector('#ring .ring-wall')") is None
    page.wait(lambda: groups() == ["1", "1", "1"] or None, "one group")


def test_compared_runs_show_their_totals(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    page.press_on_page("2")
    page.click("[data-run=compare]")

    for diagram in ("#spacetime", "#compared"):
        totals = page.wait(partial(page.text, f"{diagram} .branch-totals"), "the counts")
        assert "wasted rounds" in totals
        assert totals.split()[-2:] == ["broken", "none"]


def test_a_menu_opens_inside_the_window(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)

    page.click("[data-manual=servers] summary")

    page.find("[data-command='crash C']")
    box = page.run_js(
        "return arguments[0].getBoundingClientRect()", page.find("[open] .manual-body")
    )
    assert 0 <= box["top"] < box["bottom"] <= page.run_js("return innerHeight")


def test_interventions_at_the_end_of_a_fork_extend_it(page: Page) -> None:
    page.open_script(TWO_PROPOSALS_SCRIPT)
    for move in range(1, 4):
        page.click("[data-manual=messages] summary")
        page.click("[data-manual=messages] [data-command^='drop #']")
        page.wait(
            lambda n=move: len(page.find_all("#spacetime [data-fate=dropped]")) == n,  # type: ignore[misc]
            "a loss",
        )

    assert branch_count(page) == 2


def test_a_simulation_shows_itself_in_a_notebook(page: Page, tmp_path: Path) -> None:
    html = Simulation(seed=3, faults="calm", seconds=2.0).run()._repr_html_()
    path = tmp_path / "notebook.html"
    path.write_text(f"<!doctype html><meta charset=utf-8><h1>cell</h1>{html}", encoding="utf-8")

    page.driver.get(path.as_uri())
    page.driver.switch_to.frame(page.find("iframe"))
    page.wait_for_run()

    assert page.find_all("#ring [data-server=A]")
    assert page.run_js("try { return parent.document.title } catch { return null }") is None
    page.driver.switch_to.default_content()
