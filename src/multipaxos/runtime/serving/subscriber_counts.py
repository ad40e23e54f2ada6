"""The replies that count the subscribers of the whole cluster: PUBLISH and PUBSUB."""

from collections import Counter
from collections.abc import Generator, Iterator
from itertools import islice, zip_longest

from multipaxos.chain.links import Chosen
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import LocalCommand, SubscriptionKind
from multipaxos.front_end.commands.script_protocol import Apply, ScriptCall, ScriptRequest
from multipaxos.front_end.port.channels import (
    CHANNEL,
    PATTERN,
    SHARD,
    SUBSCRIPTION_CHECK_NS,
    Channels,
    may_read,
)
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.pubsub_delivery import KIND_BY_COMMAND
from multipaxos.front_end.rights import Rights
from multipaxos.machines import pipelines
from multipaxos.machines.commands.publishing import is_publish
from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.cost import ESCAPE_COST, QUICK_COST_MAX
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts import as_latin1, text_of
from multipaxos.machines.texts.patterns import cost_to_match, matcher
from multipaxos.runtime.serving.cluster_subscribers import ClusterSubscribers

SUBSCRIPTIONS_MAX = 100
"""
The maximum number of subscriber counts that are sent with a script, for its PUBLISH to return.

The limit applies separately to channels, patterns and shard channels. If a channel's name occurs
among the script's arguments, its count is sent even beyond this limit.
"""


def fill_receiver_counts(
    port: PortContext, subscribers: ClusterSubscribers, request: Command, outcome: Chosen
) -> Generator[bytes, None, Chosen]:
    """
    Return the successful *outcome* with the number of subscribers as the result of each PUBLISH.

    *port* is the state that the server's client connections share. Yield empty bytes whenever other
    work should run.
    """
    receivers: Counter[Command] = Counter()

    def fill_count(command: Command, result: Result) -> Generator[bytes, None, Result]:
        if command[0] in pipelines.PIPELINE_NAMES and isinstance(result, tuple):
            results: list[Result] = []
            for pair in zip(pipelines.commands_of(command), result, strict=False):
                results.append((yield from fill_count(*pair)))
                if len(results) % resp.CHUNK_ITEMS_MAX == 0:
                    yield b""
            return tuple(results)
        if result != 0 or not is_publish(port.command_config.machine, command):
            return result
        destination = command[:2]  # The command's name and the channel.
        if destination not in receivers:
            for count in _count_receivers(port.channels, subscribers, *destination):
                # Let other work run between the partial counts, but not before the very first one.
                if receivers:
                    yield b""
                receivers[destination] += count
        return receivers[destination]

    result_with_counts = yield from fill_count(request, outcome.result)
    return Chosen(link=outcome.link, result=result_with_counts)


def _count_receivers(
    channels: Channels, subscribers: ClusterSubscribers, command_name: str, channel: str
) -> Iterator[int]:
    """Yield partial counts of the receivers of a PUBLISH or SPUBLISH, which the caller adds up."""
    remote = subscribers.remote_receivers(KIND_BY_COMMAND[command_name], channel)
    local = map(len, channels.matching_subscriptions(KIND_BY_COMMAND[command_name], channel))
    return map(sum, zip_longest(local, remote, fillvalue=0))


def attach_subscriber_counts(
    subscribers: ClusterSubscribers, script_request: ScriptRequest
) -> None:
    """Give *script_request* the subscriber counts that a PUBLISH in its scripts will return."""
    if subscribers:
        counts = (
            _counts_for_script(script_request, subscribers, kind) for kind in SubscriptionKind
        )
        script_request.channels, script_request.patterns, script_request.shard_channels = counts


def _counts_for_script(
    script_request: ScriptRequest, subscribers: ClusterSubscribers, kind: SubscriptionKind
) -> dict[str, int]:
    """
    Return the subscriber counts that *script_request* may need.

    They are sent with the request, because the server that runs it may lack our newest counts.
    """
    names = [*islice(subscribers.names(kind), SUBSCRIPTIONS_MAX)]
    has_more = len(names) == SUBSCRIPTIONS_MAX and kind is not SubscriptionKind.PATTERN
    if has_more:
        for step in script_request.steps:
            if isinstance(step, Apply):  # An ordinary command in a transaction with scripts.
                names += step.command
            elif isinstance(step, ScriptCall):
                names += (
                    text_of(argument)
                    for argument in step.arguments
                    if len(argument) <= KEY_CHARACTERS_MAX
                )
    return {name: count for name in names if (count := subscribers.count(kind, name))}


def pubsub_reply(
    subscribers: ClusterSubscribers, query: LocalCommand, rights: Rights
) -> resp.Reply:
    """Return the reply to PUBSUB, with only the names that the user's access *rights* can read."""
    kind = SHARD if "SHARD" in query.name else CHANNEL
    if query.name == "PUBSUB|NUMPAT":
        patterns = {*subscribers.names(PATTERN)}
        return resp.integer(sum(name.startswith(rights.read) for name in patterns))
    if query.name.endswith("CHANNELS"):
        pattern = query.arguments[0] if query.arguments else "*"
        return _list_channels(subscribers, kind, as_latin1(pattern), rights)
    counts = ((name, subscribers.count(kind, name)) for name in query.arguments)
    pairs = ((resp.bulk(name), resp.integer(count)) for name, count in counts)
    return resp.array([reply for pair in pairs for reply in pair])


def _list_channels(
    subscribers: ClusterSubscribers, kind: SubscriptionKind, pattern: str, rights: Rights
) -> resp.Reply:
    matches = matcher(pattern)
    _, cost_per_character = cost_to_match(pattern)
    replies = {}
    cost = 0  # The estimated running time, in nanoseconds.
    for channel in subscribers.names(kind):
        name = as_latin1(channel)  # One character per byte, as patterns match bytes.
        conversion_cost = 1 if name is channel else ESCAPE_COST
        cost += SUBSCRIPTION_CHECK_NS + conversion_cost * len(name)
        cost += cost_per_character * len(name)
        if cost > QUICK_COST_MAX:
            return resp.error("REFUSED there are too many channels to list: use PUBSUB NUMSUB")
        if may_read(rights, channel) and matches(name):
            replies[channel] = resp.bulk(channel)
    return resp.array([*replies.values()])
