"""Deliberate bugs in the proxy."""

from functools import partial
from typing import Any

from multipaxos.instruments.bugs.blocked_clients import client_port_bug
from multipaxos.instruments.bugs.bug import redis_clients_plan
from multipaxos.instruments.invariants.names import (
    APPLIED_ONCE,
    LINEARIZABLE,
    NO_GAP,  # A subscriber gets each message once and in order, or is disconnected.
    NO_SILENT_WAIT,  # A client gets what it waits for, or is disconnected.
    ONE_TAKER,  # Each removed or delivered element goes to exactly one client.
)

# ruff: noqa: SLF001 - a bug knows the code that it breaks

proxy_bug = partial(client_port_bug, plan=redis_clients_plan("proxy"))


@proxy_bug("new-id-for-retry", breaks=(APPLIED_ONCE, LINEARIZABLE, ONE_TAKER))
class RetriesUnderANewID:
    """
    Retries a command under a new id.

    Mistake: the first server had the command chosen, but its reply was lost. The chain cannot tell
    that the proxy's second request is the same command, and applies it again.

    Rule: a request keeps its id at every server, until the chain has answered it.

    Met: in every proxy or client library that sends a Redis command again after a reconnect.
    """

    @staticmethod
    def plant(login_context: Any) -> None:
        """Give a request a new id whenever it is sent."""
        sessions = login_context.requests.sessions
        submit = sessions.submit

        def submit_with_new_id(submission: Any) -> None:
            submit(submission)
            # build_message is called for each attempt, and normally reuses the first id.
            # _new_submit_message takes a new id each time.
            submission.call.build_message = partial(
                sessions._new_submit_message, command=submission.command
            )

        sessions.submit = submit_with_new_id


@proxy_bug("pop-after-timeout", breaks=(LINEARIZABLE, ONE_TAKER))
class TimesOutDuringAPop:
    """
    Times out while its pop is under way.

    Mistake: the proxy replies nil as soon as the client's time is up. The pop is chosen all the
    same, and takes an element that nobody gets.

    Rule: only a wait that takes nothing may time out. A pop is followed to its outcome.

    Met: where a proxy or a client library puts a timer of its own around BLPOP.
    """

    @staticmethod
    def plant(login_context: Any) -> None:
        """Give each waiter a timer that abandons its pop."""
        waiters = login_context.blocked_clients
        add = waiters.add

        def on_timeout(waiter: Any) -> None:
            if waiter.pop is not None and waiter.pop.on_outcome is not None:
                # Ignore the outcome of the pop in flight, and reply nil to the client.
                waiter.pop.on_outcome = lambda _outcome: None
                waiter.pop = None
                waiters.remove(waiter)
                waiter.on_outcome(None)

        def add_with_timer(waiter: Any) -> None:
            add(waiter)
            seconds = waiter.wait.timeout_seconds
            if seconds:
                login_context.port.clock.callLater(seconds, partial(on_timeout, waiter))

        waiters.add = add_with_timer


@proxy_bug("resume-skips-link", breaks=(NO_GAP, NO_SILENT_WAIT))
class ResumesOneLinkLate:
    """
    Resumes its subscriptions one link late.

    Mistake: at a new server, the proxy names the first link that it lacks, where the last link that
    it has is meant. Its subscribers never get that link's messages, and are not told.

    Rule: each call for messages begins exactly where the last answer ended.

    Met: wherever one side takes an offset as inclusive and the other as exclusive.
    """

    @staticmethod
    def plant(login_context: Any) -> None:
        """Advance the position at each change of server."""
        # The proxy calls resend_all_counts when it changes servers. fetched_link is the last link
        # whose messages it has, so adding 1 skips a link.
        feed = login_context.pubsub_feed
        resubscribe = feed.resend_all_counts

        def resume_late() -> None:
            resubscribe()
            if feed.fetched_link is not None:
                feed.fetched_link += 1
                feed._fetch_messages()

        feed.resend_all_counts = resume_late
