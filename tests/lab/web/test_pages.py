"""Tests of the HTTP server of the lab, over in-memory connections."""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.lab.pages import ParsedPage, use_fake_static_files
from tests.runtime.http import HttpClient, ParsedResponse, nothing_critical_logged
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.web import http

from multipaxos.instruments.lab.json_api import HttpResponse
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.web.guard import RequestGuard
from multipaxos.instruments.lab.web.pages import BODY_BYTES_MAX, LabResource
from multipaxos.instruments.lab.web.server import CONNECTIONS_MAX, HTTP_LIMITS
from multipaxos.runtime.monitoring.bounded_http import BoundedHttpFactory

LOCAL_HOST_HEADER = "Host: 127.0.0.1:7800\r\n"
SCRIPT = "propose A <b>x</b>\ndeliver all\n"


class LabClient(HttpClient):
    """A client with its own in-memory server, which replies at once unless ``defers_responses``."""

    def __init__(self, service: LabService | None = None) -> None:
        def defer(
            answer: Callable[[], HttpResponse], finish: Callable[[HttpResponse], None]
        ) -> None:
            self.pending_responses.append(lambda: finish(answer()))
            if not self.defers_responses:
                self.pending_responses.pop()()

        self.defers_responses = False
        self.pending_responses: list[Callable[[], None]] = []
        self.guard = RequestGuard(port=7800)
        pages = LabResource(service or LabService(), self.guard, defer)
        super().__init__(BoundedHttpFactory(pages, reactor=Clock(), limits=HTTP_LIMITS))

    def get(
        self, path: str, *, headers: str = LOCAL_HOST_HEADER, method: str = "GET"
    ) -> ParsedResponse:
        """Send a request without a body, and return the response."""
        head = f"{method} {path} HTTP/1.1\r\n{headers}\r\n"
        return ParsedResponse(self.send(head.encode("latin-1")).value())

    def encode_request(
        self, name: str, body: object, *, headers: str = LOCAL_HOST_HEADER, token: str | None = None
    ) -> bytes:
        """Return the HTTP request for the API endpoint *name*."""
        sent = body if isinstance(body, bytes) else json.dumps(body).encode()
        sent_token = self.guard.token if token is None else token
        head = (
            f"POST /api/{name} HTTP/1.1\r\n{headers}X-Lab-Token: {sent_token}\r\n"
            f"Content-Length: {len(sent)}\r\n\r\n"
        )
        return head.encode("latin-1") + sent

    def post(self, name: str, body: object, **options: Any) -> ParsedResponse:
        """Call the API endpoint *name*, as the page does."""
        return ParsedResponse(self.send(self.encode_request(name, body, **options)).value())


@pytest.fixture(autouse=True)
def _fail_on_critical_log() -> Iterator[None]:
    with nothing_critical_logged():
        yield


# ------------------------------------------------------------------------------------------ answers


def test_a_script_is_run_and_markup_in_it_stays_text() -> None:
    answer = LabClient().post("play", {"script": SCRIPT})

    assert answer.status == 200
    assert answer.headers["Content-Type"] == "application/json"
    assert answer.json_body["script"] == SCRIPT
    assert answer.json_body["decisions"][0]["value"] == '"<b>x</b>"'


def test_a_run_is_forked() -> None:
    lab = LabClient()

    answer = lab.post("fork", {"script": SCRIPT, "at": 30, "commands": ["crash B"]})

    assert answer.json_body["forked_at"] >= 30
    assert answer.json_body["script"].endswith("crash B  # by hand\n")
    assert answer.json_body["events"][-1]["kind"] == "crashed"


def test_the_gallery_is_listed_and_each_scenario_opens() -> None:
    lab = LabClient()

    scenarios = lab.post("scenarios", {}).json_body
    for scenario in scenarios:
        run = lab.post("scenario", {"name": scenario["name"]}).json_body
        assert run["scenario"] == scenario
        assert run["decisions"]


def test_the_first_run_is_the_one_that_the_lab_was_opened_with() -> None:
    run = LabClient().post("scenario", {"name": "04_value_survives_its_proposer"}).json_body

    assert LabClient().post("opened", {}).json_body["scenario"]["name"] == "01_happy_path"
    assert LabClient(LabService(initial_run=run)).post("opened", {}).json_body == run


def test_the_catalogue_and_the_exports_are_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_fake_static_files(monkeypatch)
    lab = LabClient()
    template = lab.post("export", {}).json_body

    assert lab.post("catalogue", {}).json_body["bugs"]
    assert "def test_" in lab.post("test", {"script": SCRIPT}).json_body["text"]
    scenario_text = lab.post("as_scenario", {"script": SCRIPT}).json_body["text"]
    assert scenario_text.startswith(f"{SCRIPT}----\n> ")
    assert ParsedPage(f"{template['before']}{{}}{template['after']}").scripts[0][1] == "{}"
    assert lab.post("catalogue", {}).json_body["live"] is False


# ----------------------------------------------------------------------------------------- refusals


@pytest.mark.parametrize(
    "name, body, status, error_text",
    [
        ("play", {"script": "jump"}, 400, "line 1, jump: 'jump' is not a command"),
        ("play", {"script": 7}, 400, "script must be a text"),
        ("play", {}, 400, "script must be a text"),
        ("play", [], 400, "must be a JSON object"),
        ("play", b"{", 400, "must be JSON"),
        ("play", b"[" * 100_000, 400, "must be JSON"),
        ("fork", {"script": SCRIPT, "at": -1}, 400, "at must be a whole number, 0 or more"),
        ("fork", {"script": SCRIPT, "at": True}, 400, "at must be a whole number"),
        ("fork", {"script": SCRIPT, "at": 1, "commands": "x"}, 400, "must be a list of texts"),
        ("fork", {"script": SCRIPT, "at": 1, "commands": [7]}, 400, "must be a list of texts"),
        ("scenario", {"name": "../../etc/passwd"}, 400, "there is no scenario"),
        ("lunch", {}, 404, "The lab has nothing called 'lunch'."),
        ("live", {"since": 0}, 404, "The lab has nothing called 'live'."),
    ],
)
def test_an_invalid_request_gives_a_clear_error(
    name: str, body: object, status: int, error_text: str
) -> None:
    answer = LabClient().post(name, body)

    assert answer.status == status
    assert error_text in answer.json_body["error"]


@pytest.mark.parametrize("token", ["", "wrong", "ü"])
def test_a_request_without_the_token_is_refused(token: str) -> None:
    """Any page in the browser can send requests to this machine."""
    answer = LabClient().post("play", {"script": SCRIPT}, token=token)

    assert answer.status == 403
    assert "Open the link" in answer.json_body["error"]


@pytest.mark.parametrize(
    "headers",
    [
        "Host: evil.example\r\n",
        "Host: evil.example:7800\r\n",
        "Host: localhost.evil.example:7800\r\n",
        "Host: localhost:7800@evil.example\r\n",
        "Host: 127.0.0.1:7800\r\nOrigin: http://127.0.0.1:8000\r\n",
        "Host: localhost:8000\r\nOrigin: http://evil.example:8000\r\n",
        "Host: 127.0.0.1:7800\r\nHost: evil.example\r\n",
        "",
        LOCAL_HOST_HEADER + "Origin: http://evil.example\r\n",
        LOCAL_HOST_HEADER + "Origin: null\r\n",
        LOCAL_HOST_HEADER + "Origin: https://127.0.0.1:7800\r\n",
    ],
)
def test_a_foreign_host_or_origin_is_refused(headers: str) -> None:
    """A valid token is not enough, because it may have leaked."""
    lab = LabClient()

    assert lab.post("catalogue", {}, headers=headers).status in (400, 403)
    assert lab.get("/", headers=headers).status in (400, 403)


@pytest.mark.parametrize(
    "origin",
    [
        "http://127.0.0.1:7800",
        "http://localhost:7800",
        "http://localhost:8000",  # The near end of a tunnel.
        "http://[::1]:8000",
        "http://127.0.0.1",  # Port 80, which no browser names.
        "http://localhost",
    ],
)
def test_a_loopback_origin_is_served_at_any_port(origin: str) -> None:
    """A tunnel may forward any local port to the lab."""
    host = origin.removeprefix("http://")

    answer = LabClient().post("catalogue", {}, headers=f"Host: {host}\r\nOrigin: {origin}\r\n")

    assert answer.status == 200


def test_the_api_refuses_get_and_pages_refuse_post() -> None:
    """A hyperlink or an image URL must not be able to call the API."""
    lab = LabClient()

    api_get = lab.get(
        "/api/catalogue", headers=f"{LOCAL_HOST_HEADER}X-Lab-Token: {lab.guard.token}\r\n"
    )
    page_post = lab.get("/lab", method="POST", headers=f"{LOCAL_HOST_HEADER}Content-Length: 0\r\n")

    assert api_get.status == page_post.status == 405


@pytest.mark.parametrize(
    "path",
    [
        "/static/../__init__.py",
        "/static/%2e%2e/run.py",
        "/static/",
        "/static",
        "/api.js",
        "/favicon.ico",
        "/static/api.js",
    ],
)
def test_no_file_besides_the_pages_is_served(path: str) -> None:
    assert LabClient().get(path).status == 404


@pytest.mark.parametrize("path", ["/story", "/lab"])
def test_a_page_is_one_file_with_its_policy(path: str) -> None:
    answer = LabClient().get(path)

    page = ParsedPage(answer.body.decode())
    directives = dict(rule.split(" ", 1) for rule in page.policy.split("; "))
    assert answer.headers["Content-Type"] == "text/html; charset=utf-8"
    assert answer.headers["Content-Security-Policy"] == "frame-ancestors 'none'"
    assert answer.headers["X-Content-Type-Options"] == "nosniff"
    assert (directives["default-src"], directives["connect-src"]) == ("'none'", "'self'")
    assert re.fullmatch(r"'sha256-\S+'", directives["script-src"])
    assert page.external_urls == []


def test_the_root_serves_the_story_unless_there_is_an_initial_run() -> None:
    story = LabClient().get("/story").body
    lab = LabClient().get("/lab").body
    run = LabService().initial_run()

    assert b"The secret life of Paxos" in story
    assert b"Space-time diagram" in lab
    assert LabClient().get("/").body == story
    assert LabClient(LabService(initial_run=run)).get("/").body == lab


def test_too_large_a_body_is_refused_before_it_is_read() -> None:
    lab = LabClient()
    length_header = f"Content-Length: {BODY_BYTES_MAX + 1}\r\n"
    head = f"POST /api/play HTTP/1.1\r\n{LOCAL_HOST_HEADER}{length_header}\r\n"

    answer = ParsedResponse(lab.send(head.encode()).value())

    assert answer.status == 413
    assert "too large" in answer.json_body["error"]


def test_a_body_without_a_length_is_refused() -> None:
    head = f"POST /api/play HTTP/1.1\r\n{LOCAL_HOST_HEADER}Transfer-Encoding: chunked\r\n\r\n"

    assert ParsedResponse(LabClient().send(head.encode()).value()).status == 413


def test_a_cross_site_form_is_not_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Any site can post a form of any size, and parsing it could take seconds."""
    lab = LabClient()
    parsed: list[bytes] = []

    def parse_form(text: bytes, *_: object) -> dict[bytes, list[bytes]]:
        parsed.append(text)
        return {}

    monkeypatch.setattr(http, "parse_qs", parse_form)
    head = "POST /api/play HTTP/1.1\r\nHost: 127.0.0.1:7800\r\nOrigin: http://evil.example\r\n"
    form = "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 3\r\n\r\na&b"

    answer = ParsedResponse(lab.send(f"{head}{form}".encode()).value())

    assert answer.status == 403
    assert b"a&b" not in parsed


def test_the_number_of_connections_is_bounded() -> None:
    lab = LabClient()
    for _ in range(CONNECTIONS_MAX):
        lab.connect()

    assert lab.port.buildProtocol(None) is None


def test_a_client_that_disconnects_gets_no_reply() -> None:
    lab = LabClient()
    lab.defers_responses = True
    connection, transport = lab.connect()
    connection.dataReceived(lab.encode_request("play", {"script": SCRIPT}))

    connection.connectionLost(Failure(ConnectionDone()))  # type: ignore[no-untyped-call]
    lab.pending_responses.pop()()

    assert transport.value() == b""


def test_an_internal_error_is_reported_and_the_lab_goes_on(monkeypatch: pytest.MonkeyPatch) -> None:
    service = LabService()
    lab = LabClient(service)

    def fail(name: str, body: object) -> object:
        raise RuntimeError(f"a bug in {name}: {body}")

    monkeypatch.setattr(service, "call", fail)
    broken = lab.post("catalogue", {})
    monkeypatch.undo()

    assert broken.status == 500
    assert "a fault in the program" in broken.json_body["error"]
    assert lab.post("catalogue", {}).status == 200


@given(st.binary(max_size=300))
def test_arbitrary_input_never_raises(data: bytes) -> None:
    LabClient().send(data)
    LabClient().send(f"POST /api/play HTTP/1.1\r\n{LOCAL_HOST_HEADER}".encode() + data)


def test_each_start_generates_a_new_url_token() -> None:
    first = RequestGuard(port=1)
    second = RequestGuard(port=1)

    assert first.token != second.token
    assert len(first.token) >= 32
    assert first.url == f"http://127.0.0.1:1/?token={first.token}"
