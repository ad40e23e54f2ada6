"""
The service's JSON interface.

The lab's server and Python in the browser both use it, so the same request gets the same bytes.
"""

import json
from http import HTTPStatus
from typing import NamedTuple

from multipaxos.instruments.lab.service import NoSuchPageError, Service


class Reply(NamedTuple):
    """
    A *body* of *content_type*, and its *status*.

    Unless the status is OK, the body is JSON with an ``error`` message.
    """

    body: bytes
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "application/json"


def answer_to(service: Service, name: str, body: bytes) -> Reply:
    """Answer the page's request *name*. Never raises."""
    try:
        request = json.loads(body or b"{}")
    except (ValueError, RecursionError):
        return refusal(HTTPStatus.BAD_REQUEST, "What the page sends must be JSON.")
    if not isinstance(request, dict):
        return refusal(HTTPStatus.BAD_REQUEST, "What the page sends must be a JSON object.")
    try:
        answer = service.call(name, request)
    except NoSuchPageError as error:
        return refusal(HTTPStatus.NOT_FOUND, str(error))
    except ValueError as error:
        return refusal(HTTPStatus.BAD_REQUEST, str(error))
    except Exception as error:  # noqa: BLE001 - the lab goes on, whatever one run meets
        fault = f"This met a fault in the program, please report it: {error!r}"
        return refusal(HTTPStatus.INTERNAL_SERVER_ERROR, fault)
    return Reply(json.dumps(answer, separators=(",", ":")).encode("ascii"))


def refusal(status: HTTPStatus, sentence: str) -> Reply:
    """Return an error response."""
    return Reply(json.dumps({"error": sentence}).encode("ascii"), status)
