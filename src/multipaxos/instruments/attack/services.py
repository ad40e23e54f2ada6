"""
Maelstrom's built-in services, reimplemented for our own runner of Maelstrom nodes.

All three key-value stores are linearizable here, which the two weaker ones are allowed to be.
"""

from typing import Any

from multipaxos.instruments.attack.protocol import (
    KEY_DOES_NOT_EXIST,
    MALFORMED_REQUEST,
    NOT_SUPPORTED,
    PRECONDITION_FAILED,
    Body,
    Message,
    canonical_json,
)

SERVICES = ("lin-kv", "seq-kv", "lww-kv", "lin-tso")


class Services:
    """The key-value stores and the timestamp service that the nodes may call."""

    def __init__(self) -> None:
        self._values: dict[tuple[str, str], Any] = {}
        """The stored values, by service and key."""
        self._timestamp = 0
        """The last timestamp that was given out."""

    def call(self, request: Message) -> Body:
        """Return the reply to *request*."""
        try:
            if request.dest == "lin-tso":
                reply = self._serve_timestamp(request)
            else:
                reply = self._serve_key_value(request)
        except KeyError as error:
            reply = _error(MALFORMED_REQUEST, f"the request has no {error}")
        return {"type": f"{request.kind}_ok", **reply, "in_reply_to": request.body.get("msg_id")}

    def _serve_timestamp(self, request: Message) -> Body:
        if request.kind != "ts":
            return _error(NOT_SUPPORTED, "this service only knows ts")
        self._timestamp += 1
        return {"ts": self._timestamp}

    def _serve_key_value(self, request: Message) -> Body:
        if request.kind not in ("read", "write", "cas"):
            return _error(NOT_SUPPORTED, "this service only knows read, write and cas")
        body = request.body
        values = self._values
        key = (request.dest, canonical_json(body["key"]))
        if request.kind == "write":
            values[key] = body["value"]
            return {}
        if key not in values and not (request.kind == "cas" and body.get("create_if_not_exists")):
            return _error(KEY_DOES_NOT_EXIST, "the key does not exist")
        if request.kind == "read":
            return {"value": values[key]}
        if key in values and canonical_json(values[key]) != canonical_json(body["from"]):
            return _error(PRECONDITION_FAILED, "the key has another value")
        values[key] = body["to"]
        return {}


def _error(code: int, text: str) -> Body:
    return {"type": "error", "code": code, "text": text}
