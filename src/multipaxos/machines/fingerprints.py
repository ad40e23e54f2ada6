"""Fingerprints: short digests that stand for what a client has read, however large that is."""

from hashlib import sha256

from multipaxos.machines.state_machine import Failure, Result

FINGERPRINT_DIGITS = 32
"""The hexadecimal digits of SHA-256 that are kept: 128 bits."""


def fingerprint(result: Result) -> str:
    """
    Return a digest of *result* that is the same on all servers and in all versions of Python.

    >>> fingerprint("1")
    'c1b43b36df09f0bf0e0612b54e90e47d'
    >>> fingerprint("1") == fingerprint(1)
    False
    """
    match result:
        case str():
            data = b"$" + result.encode(errors="surrogatepass")
        case tuple():
            data = b"*" + "".join(map(fingerprint, result)).encode()
        case Failure(text=text):
            data = b"-" + fingerprint(text).encode()
        case _:
            data = f":{result}".encode()
    return sha256(data).hexdigest()[:FINGERPRINT_DIGITS]
