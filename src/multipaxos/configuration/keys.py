"""The keys of a configuration file. The parser accepts these, and the manual lists them."""

from typing import NamedTuple

from multipaxos.configuration.limits import VALUE_BYTES_DEFAULT

HISTORY_MAX = 10_000


class Key(NamedTuple):
    """A key's *default* and *meaning*, in words for the manual."""

    default: str
    meaning: str


KEYS = {
    "cluster": Key("required", "Its name: letters, digits, `_`, `-` or `.`."),
    "client_password_file": Key(
        "none",
        "The password, on one line; blanks beside it are optional. A change needs a restart.",
    ),
    "client_user": Key(
        "none", "The user that clients log in as. The password is then that user's own."
    ),
    "users_file": Key("none", "The users and their rights. It is reloaded within two seconds."),
    "audit_file": Key("none", "The audit log: a line of JSON for each write."),
    "cluster_key_file": Key("none", "The servers' key. It is reloaded within two seconds."),
    "hold_version": Key(
        "false", "The chain switches to a new version only by `multipaxos upgrade finish`."
    ),
    "servers.UID.peer": Key(
        "required", '`"host:port"` for other servers. A uid has letters, digits, `_` or `-`.'
    ),
    "servers.UID.client": Key("required", '`"host:port"` for clients.'),
    "servers.UID.metrics": Key("none", '`"host:port"` for metrics and health checks.'),
    "options.state_dir": Key("the user's", "The directory for the state, also for `restore`."),
    "options.state_machine": Key("register", "What the servers replicate."),
    "options.elect_master": Key("false", "Take part in electing a master."),
    "options.quiet": Key("false", "Do not print the traffic, unless `--verbose` is given."),
    "options.log_format": Key("text", "`text` or `json`."),
    "options.transport": Key("auto", "`auto`, or `tcp` to send no datagrams."),
    "options.listen": Key("the configured host", "The address to listen at; `0.0.0.0` for all."),
    "settings.NAME": Key("see below", "A setting of the protocol."),
    "history.links_max": Key(str(HISTORY_MAX), "How many links `multipaxos history` can show."),
    "limits.value_bytes_max": Key(str(VALUE_BYTES_DEFAULT), "The size of the largest value."),
    "tls.certificate_file": Key("none", "The certificate and its intermediates, in PEM."),
    "tls.key_file": Key("`certificate_file`", "Its private key."),
    "tls.ca_file": Key("the system's", "The CA that clients trust."),
    "tls.client_ca_file": Key("none", "Require client certificates from this CA."),
    "tls.user_ca_file": Key("none", "Accept client certificates from this CA, but require none."),
    "tls.https": Key("false", "Use TLS on the metrics port too."),
}


def keys_under(prefix: str) -> tuple[str, ...]:
    """
    Return the names directly under *prefix*, which is empty for the top level.

    >>> keys_under("servers.UID.")
    ('peer', 'client', 'metrics')
    """
    below = (key.removeprefix(prefix) for key in KEYS if key.startswith(prefix))
    return tuple(dict.fromkeys(key.partition(".")[0] for key in below))
