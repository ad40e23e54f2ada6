"""A send window shrinks for the delay that its own requests cause, and not for a distance."""

from collections import Counter
from itertools import count

import pytest

from multipaxos.send_window import PERIOD_SECONDS, SendWindow

SIZE = 100
SIZE_MIN = 10 * SIZE
CALLERS = 500


class Crowd:
    """Callers that each send their next request as soon as they have an answer."""

    def __init__(self):
        self.window = SendWindow(target_seconds=0.25, size_min=SIZE_MIN)
        self.now = 0
        self._numbers = count()
        for _ in range(CALLERS):
            self._call()

    def _call(self):
        self.window.add(next(self._numbers), size=SIZE, now=self.now, deadline=self.now + 3600)

    def run(self, seconds, *, answer_seconds):
        """Answer all requests in flight together, after ``answer_seconds(their number)``."""
        until = self.now + seconds
        while self.now < until:
            requests = list(self.window.in_flight)
            self.now += answer_seconds(len(requests))
            for request in requests:
                self.window.remove(request, now=self.now, is_answered=True)
                self.window.take_ready(self.now)
                self._call()


def test_a_distant_cluster_gets_all_requests_at_once():
    crowd = Crowd()

    crowd.run(5, answer_seconds=lambda _: 0.6)

    assert not crowd.window.waiting


def test_a_cluster_that_has_become_slower_soon_gets_all_requests_again():
    crowd = Crowd()
    crowd.run(0.1, answer_seconds=lambda _: 0.01)

    crowd.run(5, answer_seconds=lambda _: 0.6)
    assert len(crowd.window.in_flight) == SIZE_MIN / SIZE
    crowd.run(2 * PERIOD_SECONDS + 5, answer_seconds=lambda _: 0.6)

    assert not crowd.window.waiting


def test_one_short_stall_only_halves_the_limit():
    crowd = Crowd()
    crowd.run(1, answer_seconds=lambda _: 0.15)

    crowd.run(0.1, answer_seconds=lambda _: 0.5)

    assert len(crowd.window.in_flight) == CALLERS / 2


def test_the_delay_does_not_creep_up_in_a_long_overload():
    crowd = Crowd()
    seconds_per_request = 0.01
    crowd.run(0.1, answer_seconds=lambda _: seconds_per_request)

    crowd.run(30 * PERIOD_SECONDS, answer_seconds=lambda number: number * seconds_per_request)

    assert len(crowd.window.in_flight) * seconds_per_request < 1


def window_with_backlog(**sizes_by_group):
    """Return a window at its minimum. Each request is a group's name and a number."""
    window = SendWindow(target_seconds=0.25, size_min=SIZE_MIN)
    window.add("lost", size=SIZE, now=0, deadline=1)
    window.remove("lost", now=0, is_answered=False)
    for group, size in sizes_by_group.items():
        add_backlog(window, group, size)
    return window


def add_backlog(window, group, size):
    for number in range(1000):
        window.add((group, number), size=size, now=0, deadline=3600, group=group)


def count_groups_sent(window, *, requests):
    """Let the requests in flight fail one by one, and count the groups of those that follow."""
    sent = []
    while len(sent) < requests:
        window.remove(next(iter(window.in_flight)), now=0, is_answered=False)
        sent += window.take_ready(0)
    return Counter(group for group, _ in sent[:requests])


def test_groups_get_equal_shares_of_the_size():
    window = window_with_backlog(large=4 * SIZE, small=SIZE)

    assert count_groups_sent(window, requests=100) == {"large": 20, "small": 80}


def test_a_group_that_was_idle_gets_no_more_than_its_share():
    window = window_with_backlog(early=SIZE)
    count_groups_sent(window, requests=500)

    add_backlog(window, "late", SIZE)

    assert count_groups_sent(window, requests=100) == {"early": 50, "late": 50}


def test_a_request_that_is_retried_in_another_group_is_sent_once():
    """A store may send its retry through a proxy."""
    window = window_with_backlog(others=SIZE)

    for group in "first", "second":
        window.add(("retried", 0), size=SIZE, now=0, deadline=3600, group=group)

    assert count_groups_sent(window, requests=10)["retried"] == 1


def test_the_limit_stays_high_only_while_the_disk_is_slow():
    crowd = Crowd()
    crowd.run(0.1, answer_seconds=lambda _: 0.01)

    crowd.window.allow_for_saves(0.2)
    crowd.run(5, answer_seconds=lambda _: 0.6)
    assert not crowd.window.waiting
    crowd.window.allow_for_saves(0.02)
    crowd.run(4, answer_seconds=lambda _: 0.6)

    assert len(crowd.window.in_flight) < CALLERS / 10


@pytest.mark.parametrize("save_seconds, expected", [(0.2, "oldest"), (0.02, "newest")])
def test_on_a_slow_disk_the_oldest_request_keeps_its_turn_longer(save_seconds, expected):
    window = window_with_backlog()
    window.allow_for_saves(save_seconds)
    for request in "first", "second", "oldest", "newest":
        window.add(request, size=2**20, now=0, deadline=5)

    window.remove("first", now=2, is_answered=True)

    assert window.take_ready(2)[0] == expected
