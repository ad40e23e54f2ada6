"""
The cluster's page in Django's admin.

If the variable DJANGO_ADMIN_PICTURE names a file, the guide's picture is saved there.
"""

import os
import signal

from harness.browser.launchers import running_browser
from selenium.webdriver.common.by import By
from tests.live.django.project import DjangoProject
from tests.live.join_harness import SECRET, http_post, machine, poll_until
from tests.live.joining.test_join import COUNT_STARTS_PROGRAM

__all__ = ["machine"]

SCHEDULES = """
@schedule(key="invoices", cron="30 2 * * *", zone="Europe/Paris")
def invoices(due, token):
    pass

@schedule(key="prices", every_seconds=5)
def prices(due, token):
    raise OSError("<h1>Bad Gateway</h1>")
"""
QUEUES = """
from multipaxos.recipes import Queue

def send(item):
    raise OSError(f"550 no such user: {item.text.partition(' ')[2]}")

mails = Queue(store, key="mails", attempts=1)
mails.start(send)
for name in ("ada", "bob", "eve"):
    mails.put(f"to <{name}@example.org>")
wait_until(lambda: not len(mails))
mails.stop()
thumbnails = Queue(store, key="thumbnails")
for number in range(12):
    thumbnails.put(f"{number}.png", delay_seconds=3600 * (number > 8))
"""
LENGTHEN_KEYS = """
for (const cell of document.querySelectorAll("#cluster .long")) {
  cell.textContent += "x".repeat(500);
}
const boxes = [...document.querySelectorAll("#cluster .module"), document.documentElement];
return Math.max(...boxes.map((box) => box.scrollWidth - box.clientWidth));
"""
USERS = """
from django.contrib.auth.models import User
User.objects.create_superuser("ada", password="test")
User.objects.create_user("bob", password="test", is_staff=True)
"""


def start_site(machine):
    """Start three voters, of which the first has the web server. Return the admin's URL."""
    project = DjangoProject(machine)
    project.append("hall/schedules.py", SCHEDULES)
    project.start("python manage.py migrate").finish()
    project.start_script(USERS).finish()
    first, *others = entries = [f"127.0.0.1:{machine.free_port()}" for _ in range(3)]
    cluster = {"peers": " ".join(entries), "secret": SECRET}
    project.start("python manage.py runserver --noreload 8000", **cluster, me=first, state_dir="a")
    for entry, directory in zip(others, "bc", strict=True):
        machine.start("-c", COUNT_STARTS_PROGRAM, **cluster, me=entry, state_dir=directory)
    poll_until(lambda: http_post(project.port, "/seats/7F", '{"who": "Ada"}'))
    project.start_script(QUEUES, **cluster, me=first, state_dir="a").finish()
    return f"http://127.0.0.1:{project.port}/admin/"


def text_at(driver, url):
    driver.get(url)
    return driver.find_element(By.TAG_NAME, "body").text


def log_in(driver, url, user):
    driver.delete_all_cookies()
    driver.get(url)
    driver.find_element(By.NAME, "username").send_keys(user)
    driver.find_element(By.NAME, "password").send_keys("test\n")
    poll_until(lambda: driver.current_url == url)


def test_only_a_superuser_sees_the_cluster_even_while_a_voter_is_frozen(machine):
    index = start_site(machine)
    page = f"{index}multipaxos/cluster/"

    def wait_for(*phrases):
        def shows_all():
            text = text_at(driver, page)
            return all(phrase in text for phrase in phrases)

        poll_until(shows_all)

    with running_browser(machine.folder, width=1440, height=1540) as driver:
        assert "Password" in text_at(driver, page)
        log_in(driver, index, "bob")
        assert "Cluster" not in text_at(driver, index)
        assert text_at(driver, page) == "403 Forbidden"

        log_in(driver, index, "ada")
        driver.get(index)
        assert driver.find_element(By.LINK_TEXT, "Cluster").get_attribute("href") == page
        wait_for("as the master", "30 2 * * * in Europe/Paris", "64.0 MiB")

        # Another process has made the queues.
        driver.find_element(By.LINK_TEXT, "Search all keys for other queues").click()
        poll_until(lambda: driver.current_url != page)
        page = driver.current_url

        os.kill(machine.server_pid("c"), signal.SIGSTOP)
        wait_for(
            "does not answer",
            "One more failure",
            "'prices' has failed: OSError: <h1>Bad Gateway</h1>",
            "OSError: 550 no such user: <ada@example.org>",
        )
        if picture := os.environ.get("DJANGO_ADMIN_PICTURE"):
            driver.save_screenshot(picture)

        overflow = driver.execute_script(LENGTHEN_KEYS)
        assert overflow == 0

        for label, message in [("Retry", "retried: 1."), ("Delete all", "deleted: 2.")]:
            driver.find_element(By.XPATH, f"//button[.='{label}']").click()
            poll_until(lambda: message in driver.page_source)  # noqa: B023
        assert "mails 1 0 0 0" in text_at(driver, page)
