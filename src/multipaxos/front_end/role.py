"""
Whether a server, or our Redis proxy, presents itself to clients as a master or as a replica.

A *replica* forwards requests to the master.
"""

from dataclasses import dataclass

from multipaxos.configuration.address import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """A server's role: it either leads the cluster itself, or forwards requests to a master."""

    link: int
    """The number of the newest link that the server knows, reported as the replication offset."""
    master: Address | None = None
    """The address at which the master accepts clients, or None if no other server is master."""
    master_has_lease: bool = False
    """Whether the master still holds its lease, as far as this server or its peers know."""
    lacks_quorum: bool = False
    """
    Whether the server cannot work with a majority of the servers. In that case it is not a master,
    and follows no master either.
    """

    @property
    def is_master(self) -> bool:
        """Whether clients should write to this server."""
        return self.master is None and not self.lacks_quorum

    @property
    def is_connected(self) -> bool:
        """Whether this server is a replica that is connected to its master."""
        return self.master_has_lease and not self.lacks_quorum
