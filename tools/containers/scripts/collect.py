"""Prints the UDP reports of the test clients (image/writer.py), so they outlive the containers."""

import json
import socket

with socket.socket(type=socket.SOCK_DGRAM) as listener:
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    listener.bind(("192.0.2.1", 9999))
    while True:
        report, (address, _) = listener.recvfrom(65536)
        print(json.dumps({**json.loads(report), "address": address}), flush=True)
