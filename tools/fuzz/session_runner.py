"""Runs one fuzzer session (the commands of two clients), and returns the bug it finds, if any."""

from collections import Counter

from tools.fuzz.comparison import Comparison
from tools.fuzz.real_redis import Redis
from tools.fuzz.servers import FindingError, Servers
from tools.fuzz.sessions import Session


def run_session(
    session: Session, servers: Servers, redis: Redis | None, counts: Counter[str]
) -> FindingError | None:
    """Run *session* on our *servers*, and compare with *redis* if it is given."""
    comparison = redis and Comparison(servers, redis, counts)
    try:
        with servers.running_session(session):
            for transmission in session.transmissions():
                observations = servers.send(transmission)
                if servers.is_reconfigured:
                    return None
                if comparison:
                    comparison.mirror(transmission, observations)
            if comparison and session.user == "default":
                comparison.finish()
    except FindingError as finding:
        return finding
    return comparison and comparison.finding
