"""A running cluster, given faults by clicks in a real browser."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.browser.launchers import running_cluster
from harness.browser.page import Page
from selenium import webdriver

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.processes import loopback_servers, write_config

SERVER_CARD_SELECTOR = '.live-card[data-server="{}"]'


@pytest.fixture(scope="module")
def cluster_link(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start one cluster for all tests, and return the link that it prints."""
    directory: Path = tmp_path_factory.mktemp("cluster")
    config = directory / "cluster.toml"
    write_config(config, Config(cluster="lab", servers=loopback_servers("ABC")))
    options = ("--config", str(config), "--data", str(directory / "state"))
    with running_cluster(*options) as url:
        yield url


@pytest.fixture
def cluster(chromium: webdriver.Chrome, cluster_link: str) -> Iterator[Page]:
    """Open the cluster's page afresh; leave its network whole."""
    page = Page(chromium, cluster_link)
    page.open()
    page.wait(lambda: len(page.find_all(".live-card")) == 3 or None, "three servers")
    yield page
    page.click("[data-live=heal]")
    page.wait(lambda: status_text(page) == "The network is whole." or None, "a whole network")


def status_text(page: Page) -> str:
    """Return what the panel says of the last wish."""
    return page.text("[data-live=said]")


def write_value(page: Page, server: str, value: str) -> None:
    """Have *server* set *value*, however often it must be asked."""
    page.select_option("[data-live=ask]", server)
    page.fill("[data-live=value]", value)

    def is_set() -> bool | None:
        page.click(".live-row button[type=submit]")
        page.wait(lambda: status_text(page) not in ("", "...") or None, "an answer")
        return "has set" in status_text(page) or None

    page.wait(is_set, f"{server} sets {value}")


def apply_action(page: Page, server: str, action: str, state: str) -> None:
    """Click *action* at *server*, and wait until it is in that *state*."""
    card = SERVER_CARD_SELECTOR.format(server)
    page.click(f'{card} [data-action="{action}"]')
    page.wait(
        lambda: page.find_all(f'{card}[data-state="{state}"]') or None, f"{server} is {state}"
    )


RECORD_EVENT_KINDS_JS = """
    const list = document.querySelector("[data-live=lines]");
    const note = () => [...list.children].forEach((line) => window.kinds.add(line.dataset.kind));
    window.kinds = new Set();
    new MutationObserver(note).observe(list, { childList: true });
"""


def recorded_event_kinds(page: Page) -> set[str]:
    """Return the kinds of the events that were in the list since they are noted."""
    return set(page.run_js("return [...window.kinds]"))


def test_writes_succeed_while_a_server_is_killed_or_paused(cluster: Page) -> None:
    """What can be done to each, its buttons show."""
    # Each event stays in the list only until so many others have come.
    cluster.run_js(RECORD_EVENT_KINDS_JS)
    write_value(cluster, "A", "first")
    # Killed without a state to come back to, it would need both others; one will stand still.
    link = f'{SERVER_CARD_SELECTOR.format("B")} [data-live="about"]'
    cluster.wait(lambda: cluster.text(link).startswith("at link") or None, "B has saved something")
    apply_action(cluster, "B", "kill", "down")
    write_value(cluster, "A", "without B")
    assert not cluster.find(
        f'{SERVER_CARD_SELECTOR.format("B")} [data-action="pause"]'
    ).is_enabled()
    apply_action(cluster, "B", "restart", "up")

    apply_action(cluster, "C", "pause", "paused")
    write_value(cluster, "A", "without C")
    apply_action(cluster, "C", "resume", "up")

    expected_kinds = {"crashed", "paused", "resumed", "resolved"}
    cluster.wait(
        lambda: expected_kinds <= recorded_event_kinds(cluster) or None,
        f"{expected_kinds} in the list",
    )


def test_a_reopened_page_shows_the_current_faults(cluster: Page) -> None:
    """And one that changes leaves the others alone."""
    cluster.click('[data-cut="A->C"]')
    cluster.wait(lambda: status_text(cluster) == "The network is faulty." or None, "a cut")

    cluster.open()
    blocked_checkbox = '[data-cut="A->C"]:checked'
    cluster.wait(lambda: cluster.find_all(blocked_checkbox) or None, "the cut is shown")
    cluster.find("[data-live=loss]").send_keys(cluster.keys.ARROW_RIGHT)
    cluster.wait(lambda: status_text(cluster) == "The network is faulty." or None, "some loss")
    cluster.open()

    cluster.wait(lambda: cluster.find_all(blocked_checkbox) or None, "the cut is still there")
    assert cluster.value("[data-live=loss]") == "0.05"


def test_the_reply_stays_visible_below_the_form(cluster: Page) -> None:
    """Directly under the form, and never below the panel's edge."""
    write_value(cluster, "A", "in view")

    in_view = """
        const said = document.querySelector("[data-live=said]").getBoundingClientRect();
        const panel = document.querySelector("#panel-live").getBoundingClientRect();
        return said.height > 0 && said.top >= panel.top && said.bottom <= panel.bottom;
    """
    for selector in (".live-card", "[data-live=value]", "[data-freeze]"):
        scroll = "document.querySelector(arguments[0]).scrollIntoView({block: 'nearest'})"
        cluster.run_js(scroll, selector)
        assert cluster.run_js(in_view), selector
    form = "return document.querySelector('[data-live=said]').previousElementSibling.tagName"
    assert cluster.run_js(form) == "FORM"


WAIT_UNTIL_IDLE_JS = """
    const done = arguments[0];
    let looks = 0;
    const changed = new MutationObserver(() => { looks = 0; });
    const parts = { childList: true, characterData: true, subtree: true };
    changed.observe(document.querySelector("[data-live=servers]"), parts);
    new PerformanceObserver((list) => {
      looks += list.getEntries().filter(({ name }) => name.endsWith("/api/live")).length;
      if (looks >= 4) done();
    }).observe({ type: "resource" });
"""


def test_while_nothing_happens_nothing_is_drawn(cluster: Page) -> None:
    """The page looks at the cluster four times a second, which must not empty a battery."""
    cluster.driver.execute_async_script(WAIT_UNTIL_IDLE_JS)


def test_the_diagram_shows_the_live_cluster_only_after_follow_is_ticked(cluster: Page) -> None:
    """Who follows sees the cluster, and the sentence goes."""
    assert "until “follow” is ticked" in cluster.text("[data-live=story]")

    cluster.click("[data-live=follow]")

    hidden = "return document.querySelector('[data-live=story]').hidden"
    cluster.wait(lambda: cluster.run_js(hidden) or None, "the cluster is in the picture")
    assert cluster.title.endswith("of the running cluster")


def test_a_time_range_opens_as_a_run_in_the_viewer(cluster: Page) -> None:
    """As a run of its own, with its decision and the message that was cut off."""
    cluster.click('[data-cut="A->C"]')
    cluster.wait(lambda: status_text(cluster) == "The network is faulty." or None, "a cut")
    write_value(cluster, "A", "frozen")
    dropped = '.live-line[data-kind="dropped"]'
    cluster.wait(lambda: cluster.find_all(dropped) or None, "a message is cut off")

    def freeze() -> bool:
        runs = len(cluster.find_all("[data-branch]"))
        cluster.click('[data-freeze="30"]')
        cluster.wait(lambda: len(cluster.find_all("[data-branch]")) > runs, "a new run")
        assert cluster.title.endswith("of the running cluster")
        cluster.press_on_page("D")  # Only the part of the diagram around the position is drawn.
        cluster.wait_for_render()
        is_drawn = "frozen" in cluster.text("#spacetime")
        if not is_drawn:
            write_value(cluster, "A", "frozen")
        return is_drawn

    # The page gets the events later than the answer; on a slow machine, 30 s may also have passed.
    cluster.wait(freeze, "its decision")
