"""
The messenger of a real server: UDP for messages that fit a datagram, TCP for the rest (or for all).

Reading order: peers resolves addresses; peer_messenger validates incoming messages and sends
datagrams; frames, stream_port, sending_connection and stream_sender handle TCP.
"""
