"""Turns the few fields that a test cares about into servers' statuses."""

from multipaxos.server_status import ServerStatus


def typed(responses):
    """Return *responses* by uid, with a ServerStatus in place of each dict."""
    return {
        uid: status_with(**{"uid": uid} | answer) if isinstance(answer, dict) else answer
        for uid, answer in responses.items()
    }


def status_with(**fields):
    if fields.get("rules") is not None:
        fields["rules"] = {"sessions_max": 1} | fields["rules"]
    return ServerStatus.from_dict({"uid": "A"} | fields)
