"""When a Celery worker of the Django app takes another worker for dead."""

from redis import ConnectionError as RedisConnectionError

from multipaxos.django.celery.task_holder import Holder, Silences

ROUND_SECONDS = 5


def rounds_until_dead(silences, heartbeats):
    return next(number for number in range(1000) if silences.observe(heartbeats))


def test_a_holder_is_dead_after_the_silence_that_its_own_heartbeat_names():
    assert rounds_until_dead(Silences(ROUND_SECONDS), {b"list": b"token 25.0"}) == 5
    assert rounds_until_dead(Silences(ROUND_SECONDS), {b"list": b"token 3600"}) == 720


def test_a_new_heartbeat_ends_the_silence():
    silences = Silences(ROUND_SECONDS)

    verdicts = [
        silences.observe({b"slow": b"%d 25" % (number // 5), b"dead": b"token 25"})
        for number in range(50)
    ]

    assert verdicts == [{}] * 5 + [{b"dead": b"token 25"}] * 45


class Broker:
    """Has one foreign heartbeat, which never changes, and can refuse writes."""

    accepts_writes = True
    has_begun_takeover = False

    def hset(self, _key, **_fields):
        if not self.accepts_writes:
            raise RedisConnectionError

    def hgetall(self, _key):
        return {b"list": b"token 25"}

    def hget(self, _key, _field):
        self.has_begun_takeover = True


def test_only_rounds_in_a_row_with_a_successful_write_count_as_silence():
    broker = Broker()
    holder = Holder(lambda: broker, prefix="", silence_seconds=25)
    holder.prepare_list("celery")

    for accepts_writes in [True] * 5 + [False] * 1000 + [True] * 5:
        broker.accepts_writes = accepts_writes
        holder.run_round()

    assert not broker.has_begun_takeover
    holder.run_round()
    assert broker.has_begun_takeover
