"""A send window shrinks for the delay that its own requests cause, and not for a distance."""

from itertools import count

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
