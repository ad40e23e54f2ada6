"""The parts that serve one client."""

from dataclasses import dataclass

from multipaxos.runtime.redis.commands.interpreter import Intake
from multipaxos.runtime.redis.port.backups import BackupSender
from multipaxos.runtime.redis.port.channels import Subscriber
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.output import Output
from multipaxos.runtime.redis.port.proposals import Proposals


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """
    One client of *port*.

    *intake* holds its unserved bytes and its session, *proposals* its pending request, *output* its
    unsent replies, *backups* the backup that it is fetching, if any, and *subscriber* its
    subscriptions.
    """

    port: PortContext
    intake: Intake
    proposals: Proposals
    output: Output
    backups: BackupSender
    subscriber: Subscriber
