"""
Decode API requests of the lab, and encode the responses as JSON.

The web server and the in-browser backend both use this module, so they return the same bytes.
"""

import json
from http import HTTPStatus
from typing import NamedTuple

from multipaxos.instruments.lab.service import LabService, UnknownEndpointError


class HttpResponse(NamedTuple):
    """
    A *body* of *content_type*, and its *status*.

    Unless the status is OK, the body is JSON with an ``error`` message.
    """

    body: bytes
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = "application/json"


def handle_request(service: LabService, name: str, body: bytes) -> HttpResponse:
    """Call the endpoint *name* with the JSON in *body*. Never raises."""
    try:
        request = json.loads(body or b"{}")
    except (ValueError, RecursionError):
        return error_response(HTTPStatus.BAD_REQUEST, "What the page sends must be JSON.")
    if not isinstance(request, dict):
        return error_response(HTTPStatus.BAD_REQUEST, "What the page sends must be a JSON object.")
    try:
        result = service.call(name, request)
    except UnknownEndpointError as error:
        return error_response(HTTPStatus.NOT_FOUND, str(error))
    except ValueError as error:
        return error_response(HTTPStatus.BAD_REQUEST, str(error))
    except Exception as error:  # noqa: BLE001 - one failed request must not stop the server
        message = f"This met a fault in the program, please report it: {error!r}"
        return error_response(HTTPStatus.INTERNAL_SERVER_ERROR, message)
    return HttpResponse(json.dumps(result, separators=(",", ":")).encode("ascii"))


def error_response(status: HTTPStatus, message: str) -> HttpResponse:
    """Return an error response."""
    return HttpResponse(json.dumps({"error": message}).encode("ascii"), status)
