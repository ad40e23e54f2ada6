"""The queues on the admin's page, through Django's test client. tests/browser looks at the page."""

import pytest

pytestmark = pytest.mark.live

SETTINGS = """
ALLOWED_HOSTS = ["testserver"]
USE_THOUSAND_SEPARATOR = True
MIDDLEWARE.remove("django.middleware.csrf.CsrfViewMiddleware")
"""
HELPERS = r"""
import html, re
from django.contrib.auth.models import User
from django.test import Client
from django.utils.html import strip_tags
from multipaxos.recipes import Queue

PAGE = "/admin/multipaxos/cluster/"

def log_in(name, **flags):
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create(username=name, is_staff=True, **flags))
    return client

ada = log_in("ada", is_superuser=True)

def fail(key, *texts):
    def job(item):
        raise OSError(item.text)

    queue = Queue(store, key=key, attempts=1)
    for text in texts:
        queue.put(text)
    queue.start(job)
    wait_until(lambda: not len(queue))
    queue.stop()
    return queue

def text_of(response):
    return " ".join(strip_tags(response.text).split())

def forms():
    fields = re.compile(r'type="hidden" name="(\w+)" value="([^"]*)"')
    bodies = re.findall(r'(?s)<form method="post">.*?</form>', ada.get(PAGE).text)
    return [{name: html.unescape(value) for name, value in fields.findall(body)} for body in bodies]

def press(form, action):
    return text_of(ada.post(PAGE, form | {"action": action}, follow=True))
"""


@pytest.fixture
def run(project):
    project.configure(SETTINGS)
    project.start("python manage.py migrate").finish()
    return lambda source: project.run_script(HELPERS + source)


def test_the_page_shows_each_queue_and_escapes_its_failed_items(run):
    run(r"""
assert "No queue has items" in text_of(ada.get(PAGE))
queue = fail("<i>mails", "<script>alert(1)</script>", "x" * 10_000, "byte \udcff")
queue.put("running")
item = queue.take()
an_hour_ago_ms = int(1000 * (time.time() - 3600))
for number in queue.put_many(4 * ["waiting"]):
    store.call("ZADD", queue.layout.waiting, an_hour_ago_ms, number)
for _ in range(2):
    queue.put("delayed", delay_seconds=1000)

response = ada.get(PAGE)

text = html.unescape(text_of(response))
assert re.search(r"<i>mails 4 2 1 3 6\d\.\d min", text), text
assert "<script>alert(1)</script> OSError: <script>alert(1)</script>" in text
assert "<script>alert" not in response.text and "<i>" not in response.text
assert "has failed items" in text and "has waited for" in text and "x" * 1000 not in text
""")


def test_the_buttons_retry_or_delete_one_item_or_all_that_had_failed(run):
    run(r"""
key = 'odd "key"\r\n%41'
queue = fail(key, *map(str, range(25)))
assert "the newest 20 of 25" in text_of(ada.get(PAGE))
for_all, first, second, *_ = forms()

assert "deleted: 1." in press(first, "delete") and len(queue) == 0
assert "Nothing was done" in press(first, "retry")
assert "retried: 1." in press(second, "retry")
item = queue.take()
assert item.number == int(second["number"]) and queue.done(item)

wait_until(lambda: 1000 * time.time() > int(for_all["failed_until_ms"]) + 1)
fail(key, "after the page was shown")
assert "deleted: 23." in press(for_all, "delete")
assert "retried: 1." in press(forms()[0], "retry")
assert queue.take().text == "after the page was shown"
""")


def test_the_buttons_need_a_superuser_the_csrf_token_and_a_valid_form(run):
    run("""
fail("mails", "kept")
form = forms()[1] | {"action": "delete"}
bob, stranger = log_in("bob"), Client(enforce_csrf_checks=True)
bob.cookies["csrftoken"] = stranger.cookies["csrftoken"] = ada.cookies["csrftoken"].value

assert bob.post(PAGE, form).status_code == 403
assert "/login/" in stranger.post(PAGE, form).url
assert ada.post(PAGE, form | {"csrfmiddlewaretoken": ""}).status_code == 403
assert ada.get(PAGE, form).status_code == 200
for wrong in ({"action": "drop"}, {"number": "all"}, {"number": ""}):
    assert ada.post(PAGE, form | wrong).status_code == 400
assert len(forms()) == 2
assert "deleted: 1." in press(form, "delete")
""")


def test_the_page_reports_a_queue_that_cannot_be_read_or_changed(run):
    run("""
queue = fail("mails", "kept")
for_all, _ = forms()
store.set(queue.layout.failed, "not a sorted set")

text = press(for_all, "retry")

assert "may not have been retried" in text and "The queues could not be read" in text
""")


def test_only_a_click_searches_for_the_queues_of_other_processes(run):
    run(r"""
own = fail("mails", "kept")
store.call("RPUSH", "foreign/#waiting", "an item")
from multipaxos import Store
from unittest.mock import patch

with patch.object(Store, "keys", side_effect=AssertionError("a scan")):
    response = ada.get(PAGE)

assert "mails" in text_of(response) and "foreign" not in text_of(response)
assert 'href="?queues=all"' in response.text
assert "foreign 1 0 0 0" in text_of(ada.get(PAGE + "?queues=all"))
""")
