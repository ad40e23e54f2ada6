"""Browser tests of the exported static site, where Pyodide replaces the lab's server."""

import json
from collections.abc import Iterator
from pathlib import Path
from shutil import which
from typing import Any
from urllib.error import HTTPError
from urllib.parse import parse_qs, urlsplit
from urllib.request import Request, urlopen

import pytest
from harness.browser.page import Page
from selenium import webdriver
from selenium.webdriver.support.ui import WebDriverWait
from tests.browser.static_server import serve_directory

from multipaxos.instruments.lab.in_browser.pyodide import PyodideError
from multipaxos.instruments.lab.in_browser.worker_build import write_worker
from multipaxos.instruments.lab.story.chapter_json import apply_reader_moves, load_chapter_json
from multipaxos.instruments.lab.story.static_site import write_site
from multipaxos.instruments.practice.catalogue import exercises

PYTHON_WAIT_SECONDS_MAX = 600
"""Python is ready within seconds, but not if ten other programs want the processor."""

SCRIPT_WITH_BUG = "# A bug\nbug own-value\nservers A B C\npropose A x\npropose B y\ndeliver all\n"
RANDOM_FAULTS_SCRIPT = "# By chance\nseed 7\nmaster\nfaults rough 4s\nclients 2 4 4s\nadvance 6s\n"
API_REQUESTS = [
    ("play", {"script": SCRIPT_WITH_BUG}),
    ("play", {"script": RANDOM_FAULTS_SCRIPT}),
    (
        "fork",
        {"script": RANDOM_FAULTS_SCRIPT, "at": 200, "commands": ["crash B"], "keep_time": True},
    ),
    ("explore", {"bug": "own-value"}),
    ("explore", {"bug": "retry-without-id"}),
    ("scenarios", {}),
    ("touch", {"frame": "7.14", "stop": 5, "moves": ["heal A, run", "order C, run"]}),
    ("scenario", {"name": "18_two_memberships"}),
    ("catalogue", {}),
    ("exercises", {}),
    ("export", {}),
    ("as_scenario", {"script": SCRIPT_WITH_BUG}),
    ("test", {"script": SCRIPT_WITH_BUG}),
    ("play", {"script": "propose A\nno command\n"}),
]
SKELETON_CHECKS = [
    ("check", {"name": name, "source": exercise.skeleton}) for name, exercise in exercises().items()
]

FORGETFUL_SOLUTION = """\
from composable_paxos import Promise


def receive_prepare(acceptor, message):
    state = acceptor.state
    return Promise(
        acceptor=acceptor.uid,
        proposal_id=message.proposal_id,
        accepted_id=state.accepted_id,
        accepted_value=state.accepted_value,
    )
"""

MEMORY_HOG_SOLUTION = """\
kept = []


def receive_prepare(acceptor, message):
    while True:
        kept.append(bytes(1_000_000))
"""

ENDLESS_LOOP_SOLUTION = """\
def receive_prepare(acceptor, message):
    while True:
        pass
"""

CALL_WORKER_JS = """
const [questions] = arguments;
const worker = new Worker(document.querySelector("meta[name=worker]").content, { type: "module" });
const ask = ([name, body]) => new Promise((resolve) => {
  const { port1, port2 } = new MessageChannel();
  port1.onmessage = ({ data: { status, text } }) => resolve([status, text]);
  worker.postMessage({ name, body: JSON.stringify(body) }, [port2]);
});
Promise.all(questions.map(ask)).then((answers) => {
  window.answers = answers;
  worker.terminate();
});
"""


@pytest.fixture(scope="module")
def site_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Export and serve the site under a nested path, and yield its URL."""
    if not (which("npm") and which("node")):
        pytest.skip("needs Debian's npm: apt-get install npm")
    root = tmp_path_factory.mktemp("web")
    directory = root / "any" / "path"
    try:
        worker = write_worker(directory)
    except PyodideError as error:
        if str(error).startswith("node"):
            raise  # Pyodide is here, but it cannot import the lab.
        pytest.skip(f"Python for the browser cannot be had: {error}")
    write_site(directory, worker=worker)
    with serve_directory(root) as address:
        yield f"{address}any/path/"


def call_server(url: str, name: str, body: object) -> list[Any]:
    """Return the status and the text of the answer that the lab's server gives."""
    address = urlsplit(url)
    request = Request(  # noqa: S310 - the lab of this test
        f"{address.scheme}://{address.netloc}/api/{name}",
        data=json.dumps(body).encode(),
        headers={"X-Lab-Token": parse_qs(address.query)["token"][0]},
    )
    try:
        with urlopen(request) as reply:  # noqa: S310
            return [reply.status, reply.read().decode()]
    except HTTPError as refusal:
        with refusal:
            return [refusal.code, refusal.read().decode()]


def wait_for_python(page: Page, script: str) -> Any:
    """Wait until the JavaScript *script* returns a truthy value, and return that value."""
    waiting = WebDriverWait(page.driver, PYTHON_WAIT_SECONDS_MAX)
    return waiting.until(lambda _: page.run_js(script), script)


def test_the_exported_story_leads_to_a_lab_that_can_change_the_run(
    page: Page, site_url: str
) -> None:
    frame = next(frame for frame in load_chapter_json(3)["frames"] if frame["name"] == "3.5")

    page.driver.get(f"{site_url}#3.5")
    page.find("#picture [data-server]")
    page.click("#to-lab")
    page.wait_for_run()
    assert page.event_position == frame["at"]

    page.run_js(CALL_WORKER_JS, API_REQUESTS + SKELETON_CHECKS)
    answers = wait_for_python(page, "return window.answers")
    answers, verdicts = answers[: len(API_REQUESTS)], answers[len(API_REQUESTS) :]
    assert {json.loads(text)["outcome"] for _, text in verdicts} == {"unwritten"}
    for (name, body), answer in zip(API_REQUESTS, answers, strict=True):
        assert answer == call_server(page.url, name, body), name
    assert [status for status, _ in answers] == [200] * (len(API_REQUESTS) - 1) + [400]

    page.click("[data-manual=servers] summary")
    page.click("[data-manual=servers] [data-command='crash B']")
    wait_for_python(
        page, "return document.querySelectorAll('#branches [data-branch]').length === 2"
    )
    fetched = page.run_js("return performance.getEntriesByType('resource').map(({ name }) => name)")
    assert [name for name in fetched if not name.startswith(site_url)] == []


def test_an_exported_scenario_page_can_be_forked(page: Page, site_url: str) -> None:
    page.driver.get(f"{site_url}runs/08_delayed_accept.html#at=62")
    page.wait_for_run()
    assert page.event_position == 62
    page.set_fragment("#at=154")
    page.wait(lambda: page.event_position == 154, "the moment of another question")

    page.click("[data-manual=servers] summary")
    page.click("[data-manual=servers] [data-command='crash B']")

    wait_for_python(page, "return document.querySelectorAll('#branches [data-branch]')[1]")


DELAY_PYTHON_JS = """
if (location.hash === "#3.5" && location.search === "?slow") {
  const loaded = new Promise((resolve) => (window.letPythonLoad = resolve));
  const { set } = Object.getOwnPropertyDescriptor(Worker.prototype, "onmessage");
  Object.defineProperty(Worker.prototype, "onmessage", {
    set(listener) { set.call(this, (event) => loaded.then(() => listener(event))); },
  });
}
"""
"""Holds back the worker's messages until the test calls ``letPythonLoad``."""


def test_a_tap_before_python_has_loaded_is_kept(page: Page, site_url: str) -> None:
    page.driver.execute_cdp_cmd(
        "Page.addScriptToEvaluateOnNewDocument", {"source": DELAY_PYTHON_JS}
    )
    page.driver.get(f"{site_url}?slow#3.5")
    page.click("[data-server=B] .name")
    page.click("[data-move='crash B']")
    page.wait(lambda: "Python is starting" in page.text(".words"), "word that the move waits")

    page.run_js("letPythonLoad()")

    wait_for_python(page, "return document.querySelector('body:not(.is-busy)')")
    # `data-hand` marks the playback buttons: "Skip to the end" and "Go step by step".
    page.click("[data-hand=skip]")
    page.find("[data-hand=slow]")
    caption = page.run_js("return document.querySelector('.words').textContent")
    assert caption == apply_reader_moves("3.5", ["crash B, run"])["words"]


def submit_solution(page: Page, source: str) -> str:
    """Have *source* checked, and return the headline of the verdict."""
    page.run_js(
        "document.querySelector('.practice-code').select();"
        "document.execCommand('insertText', false, arguments[0]);",
        source,
    )
    page.click("[data-practice=check]")
    headline = "return document.querySelector('.practice-said h3')?.innerText"
    return str(wait_for_python(page, headline))


@pytest.mark.release
def test_the_exercises_are_checked_in_the_page(page: Page, site_url: str) -> None:
    page.driver.get(f"{site_url}lab.html#panel=practice")
    wait_for_python(page, "return document.querySelector('.practice-code')?.value")
    assert "receive_prepare does not terminate" in submit_solution(page, ENDLESS_LOOP_SOLUTION)
    assert "takes too much memory" in submit_solution(page, MEMORY_HOG_SOLUTION)

    assert submit_solution(page, FORGETFUL_SOLUTION) == "Not yet: two different values are chosen."
    assert page.title == "What promise.py does"
    stored = json.loads(page.run_js("return localStorage.getItem('multipaxos-practice')"))
    assert stored == {"promise": {"source": FORGETFUL_SOLUTION}}


def test_the_404_page_links_to_the_index_under_any_path(
    chromium: webdriver.Chrome, tmp_path: Path
) -> None:
    """The 404 page does not know the site's root, and a host serves it at any depth."""
    wrong = tmp_path / "any/path/no/such.html"
    wrong.parent.mkdir(parents=True)
    wrong.write_bytes((Path(__file__).parents[2] / "tools/site/404.html").read_bytes())
    (tmp_path / "any/path/index.html").touch()

    with serve_directory(tmp_path) as address:
        chromium.get(f"{address}any/path/no/such.html")
        link = Page(chromium, address).find("#home[href]:not([hidden])")

        assert link.get_dom_attribute("href") == f"{address}any/path/index.html"
