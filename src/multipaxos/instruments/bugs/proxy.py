"""Proxies that are wrong on purpose. Each is planted in the account of a simulated proxy."""

from functools import partial
from typing import Any

from multipaxos.instruments.bugs.bug import with_redis_clients
from multipaxos.instruments.bugs.waiting import of_waiting
from multipaxos.instruments.invariants.names import (
    APPLIED_ONCE,
    LINEARIZABLE,
    NO_GAP,
    NO_SILENT_WAIT,
    ONE_TAKER,
)

# ruff: noqa: SLF001 - a bug knows the code that it breaks

of_proxy = partial(of_waiting, plan=with_redis_clients("proxy"))


@of_proxy("new-id-for-retry", breaks=(APPLIED_ONCE, LINEARIZABLE, ONE_TAKER))
class RetriesUnderANewID:
    """
    Retries a command under a new id.

    Mistake: the first server had the command chosen, but its reply was lost. The chain cannot tell
    that the proxy's second request is the same command, and applies it again.

    Rule: a request keeps its id at every server, until the chain has answered it.

    Met: in every proxy or client library that sends a Redis command again after a reconnect.
    """

    @staticmethod
    def plant(account: Any) -> None:
        """Give a request a new id whenever it is sent."""
        sessions, submit = account.requests.sessions, account.requests.sessions.submit

        def submit_unnamed(submission: Any) -> None:
            submit(submission)
            # make builds the message for each attempt, and normally reuses the first id. _named
            # takes a new id each time.
            submission.call.make = partial(sessions._named, command=submission.command)

        sessions.submit = submit_unnamed


@of_proxy("pop-after-timeout", breaks=(LINEARIZABLE, ONE_TAKER))
class TimesOutDuringAPop:
    """
    Times out while its pop is under way.

    Mistake: the proxy replies nil as soon as the client's time is up. The pop is chosen all the
    same, and takes an element that nobody gets.

    Rule: only a wait that takes nothing may time out. A pop is followed to its outcome.

    Met: where a proxy or a client library puts a timer of its own around BLPOP.
    """

    @staticmethod
    def plant(account: Any) -> None:
        """Give each waiter a timer that abandons its pop."""
        waits, add = account.waiters, account.waiters.add

        def time_up(waiter: Any) -> None:
            if waiter.pop is not None and waiter.pop.on_outcome is not None:
                # Ignore the outcome of the pop that is under way, and reply nil to the client.
                waiter.pop.on_outcome, waiter.pop = lambda _outcome: None, None
                waits.remove(waiter)
                waiter.on_outcome(None)

        def add_with_timer(waiter: Any) -> None:
            add(waiter)
            if waiter.wait.seconds:
                account.port.clock.callLater(waiter.wait.seconds, partial(time_up, waiter))

        waits.add = add_with_timer


@of_proxy("resume-skips-link", breaks=(NO_GAP, NO_SILENT_WAIT))
class ResumesOneLinkLate:
    """
    Resumes its subscriptions one link late.

    Mistake: at a new server, the proxy names the first link that it lacks, where the last link that
    it has is meant. Its subscribers never get that link's messages, and are not told.

    Rule: each call for messages begins exactly where the last answer ended.

    Met: wherever one side takes an offset as inclusive and the other as exclusive.
    """

    @staticmethod
    def plant(account: Any) -> None:
        """Advance the position at each change of server."""
        # The proxy calls tell_all when it changes servers. feed.after is the last link whose
        # messages it has, so adding 1 skips a link.
        feed, tell_all = account.feed, account.feed.tell_all

        def resume_late() -> None:
            tell_all()
            if feed.after is not None:
                feed.after += 1
                feed._listen()

        feed.tell_all = resume_late
