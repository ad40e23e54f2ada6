"""What Redis has and this server has not. The error for such a command says which feature it is."""

_COMMANDS = {
    "there are no geo indexes here": (
        "GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUS_RO GEORADIUSBYMEMBER "
        "GEORADIUSBYMEMBER_RO GEOSEARCH GEOSEARCHSTORE"
    ),
    "there are no bitmaps here": "BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS GETBIT SETBIT",
    "there are no HyperLogLogs here": "PFADD PFCOUNT PFMERGE",
    "there are no functions here: use EVAL": "FCALL FCALL_RO FUNCTION",
    "there are no shards here": "CLUSTER",
    "only whole keys expire here": (
        "HEXPIRE HEXPIREAT HEXPIRETIME HGETEX HPERSIST HPEXPIRE HPEXPIREAT HPEXPIRETIME HPTTL "
        "HSETEX HTTL"
    ),
    "there is no sorting here: use a sorted set or a script": "SORT SORT_RO",
    "there are no Redis encodings here": "DUMP MIGRATE OBJECT RESTORE",
    "every write is on a majority's disks before its reply": "BGSAVE SAVE WAIT WAITAOF",
    "users are kept in a file here": "ACL",
    "databases cannot be swapped here: use MOVE": "SWAPDB",
}
_REASONS = {name: f"({why})" for why, names in _COMMANDS.items() for name in names.split()}


def reason_for(name: str) -> str:
    """Return why there is no command of this *name*, in parentheses; nothing if that is unknown."""
    return _REASONS.get(name.upper(), "")
