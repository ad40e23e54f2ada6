"""
Your server.

To have it attacked: multipaxos attack --milestone 1 -- python server.py
"""

from node import Body, Node, run


class Server(Node):
    """Add a method for each type of message that you send. node.py lists what you can call."""

    def on_start(self, disk: Body) -> None:
        """Set up the state."""

    def on_propose(self, client: str, body: Body) -> None:
        """Get the servers to agree on a value: body["value"], unless another one wins."""


if __name__ == "__main__":
    run(Server)
