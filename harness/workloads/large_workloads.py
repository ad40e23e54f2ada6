"""
Large but realistic workloads for each command. ``benchmarks/large.py`` sends them to real servers.

In a command template, ``#`` stands for a sequence number, ``@`` for a pseudo-random element number,
and ``N`` for the size of the collections. A token that ends in ``...`` is repeated for each
element; commas in it separate arguments. Commands that Redis lacks, such as ``TIE`` and ``MFILL``,
are this server's extensions.
"""

from collections.abc import Iterator

from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand

SETUP_TEMPLATES = {
    "l": ["RPUSH l element:#..."],
    "h": ["HSET h element:#,#..."],
    "s": ["SADD s element:#..."],
    "z": ["ZADD z #,element:#..."],
    "g": ["GEOADD g 13.@,52.#,element:#..."],
    "x": ["XADD x 1-#1 field #", "XGROUP CREATE x new 0", "XGROUP CREATE x old 0"],
    "k": ["MSET k:#,#..."],
}
"""The commands that fill each large key. A first template without ``...`` is sent per element."""
SETUP_TEMPLATES["x"].append("XREADGROUP GROUP old ann COUNT 200000 STREAMS x >")
SMALL_KEY_SETUP = (
    *("RPUSH few 1 2 3", "SADD s1 a b c", "SADD s2 b c d", "ZADD z1 1 a 2 b", "ZADD z2 1 b 2 c"),
    *("GEOADD g1 13 52 a 13.1 52 b", "SET text abc", "PFADD p1 a b", "XADD x1 1-1 a b"),
)

MILLION_ELEMENT_COMMANDS = (
    *("LRANGE l 0 -1", "LPOS l none", "LINDEX l -1", "LLEN l", "LINSERT l BEFORE none new"),
    *("LREM l 0 element:7", "LTRIM l 1 N/2", "LTRIM l 0 N/5"),
    *("HGETALL h", "HKEYS h", "HVALS h", "HSCAN h 0 MATCH *7 COUNT N", "HLEN h"),
    *("SMEMBERS s", "SSCAN s 0 MATCH *7 COUNT N", "SCARD s"),
    *("ZRANGE z 0 -1 WITHSCORES", "ZREVRANGE z 0 -1", "ZRANGEBYSCORE z -inf +inf"),
    *("ZREVRANGEBYSCORE z +inf -inf", "ZRANGEBYLEX z - +", "ZREVRANGEBYLEX z + -", "ZCARD z"),
    *("ZSCAN z 0 MATCH *7 COUNT N", "ZCOUNT z 1 N/2", "ZLEXCOUNT z - +"),
    *("ZREMRANGEBYRANK z 0 N*7/10", "ZREMRANGEBYSCORE z 0 N*4/5", "ZREMRANGEBYLEX z - +"),
    *("XRANGE x - +", "XREVRANGE x + -", "XREAD STREAMS x 0", "XLEN x", "XTRIM x MAXLEN N/2"),
    "GEOSEARCH g FROMLONLAT 13.5 52.5 BYRADIUS 200 km ASC COUNT 1",
    *("COPY z other", "MOVE h 1", "RENAME s other", "RENAMENX s other", "DEL z", "UNLINK x"),
    *("TYPE z", "MEMORY USAGE z", "OBJECT ENCODING z", "FINGERPRINT z"),
)
"""These read, search or trim a collection of a million elements."""
_RADIUS_OPTIONS = "200 km WITHDIST ASC"
BULK_COMMANDS = (
    *("LPUSH l #...", "LPUSHX l #...", "RPUSH l #...", "RPUSHX l #...", "LPOP l N", "RPOP l N"),
    *("LMPOP 1 l LEFT COUNT N", "BLMPOP 1 1 l LEFT COUNT N", "SORT l ALPHA STORE other"),
    *("SORT_RO l ALPHA DESC", "HSET h element:@,new...", "HMSET h new:#,#..."),
    *("HMGET h element:@...", "HDEL h element:@...", "HRANDFIELD h N/2 WITHVALUES"),
    *("SADD s new:#...", "SREM s element:@...", "SMISMEMBER s element:@...", "SPOP s N/2"),
    *("SRANDMEMBER s -N", "SUNION s s1", "SINTER s s", "SDIFF s s1", "SINTERCARD 2 s s"),
    *("SUNIONSTORE other s s1", "SINTERSTORE other s s", "SDIFFSTORE other s s1"),
    *("ZADD z GT @,element:#...", "ZREM z element:@...", "ZMSCORE z element:@..."),
    *("ZPOPMIN z N", "ZPOPMAX z N", "ZMPOP 1 z MIN COUNT N", "BZMPOP 1 1 z MIN COUNT N"),
    *("ZRANDMEMBER z N/2 WITHSCORES", "ZUNION 2 z s", "ZINTER 2 z s", "ZDIFF 2 z z1"),
    *("ZUNIONSTORE other 2 z s", "ZINTERSTORE other 2 z s", "ZDIFFSTORE other 2 z z1"),
    *("ZINTERCARD 2 z s", "ZRANGESTORE other z 0 -1"),
    *("XDEL x 1-#1...", "XACK x old 1-#1...", "XCLAIM x old bob 0 1-#1...", "XGROUP DESTROY x old"),
    *("XREADGROUP GROUP new bob STREAMS x >", "XREADGROUP GROUP old ann STREAMS x 0"),
    *("XAUTOCLAIM x old bob 0 - COUNT N", "XGROUP DELCONSUMER x old ann", "XPENDING x old - + N"),
    "XINFO STREAM x FULL COUNT 0",
    *("GEOADD g 14.@,52.#,new:#...", "GEOPOS g element:@...", "GEOHASH g element:@..."),
    f"GEORADIUS g 13.5 52.5 {_RADIUS_OPTIONS}",
    f"GEORADIUSBYMEMBER g element:7 {_RADIUS_OPTIONS}",
    f"GEORADIUS_RO g 13.5 52.5 {_RADIUS_OPTIONS}",
    f"GEORADIUSBYMEMBER_RO g element:7 {_RADIUS_OPTIONS}",
    "GEOSEARCHSTORE other g FROMLONLAT 13.5 52.5 BYBOX 400 400 km",
    *("PFADD other #...", "MGET k:#...", "MSET k:#,new...", "MSETNX new:#,#...", "EXISTS k:#..."),
    *("TOUCH k:#...", "MPTTL k:#...", "MFILL new:#,99999,#...", "KEYS k:*", "GETPREFIX k:"),
    *("COUNTPREFIX k:", "KEYPAGE k:* N REV WITHVALUES"),
    *("SCAN 0 MATCH k:* COUNT N", "RANDOMKEY", "DBSIZE"),
    *("BITFIELD other INCRBY,u8,@,1...", "BITFIELD_RO text GET,u8,@..."),
    *("PFCOUNT k:none:#...", "PFMERGE other k:none:#...", "BITOP OR other k:#..."),
)
"""These work on all elements of a collection of 200,000, or on as many keys."""
SMALL_READS = (
    *("GET text", "GETRANGE text 0 1", "STRLEN text", "TTL l", "PTTL l", "EXPIRETIME l"),
    *("PEXPIRETIME l", "GETSTAMP text", "HGET h element:@", "HEXISTS h element:@"),
    *("HSTRLEN h element:@", "SISMEMBER s element:@", "ZSCORE z element:@", "ZRANK z element:@"),
    *("ZREVRANK z element:@", "GETBIT text @", "BITCOUNT text", "BITPOS text 1"),
    "GEODIST g element:# element:@",
)
"""These read a single element or value, so they are repeated like the small writes."""
SMALL_WRITES = (
    *("SET new:# v PXAT 9000000000000", "SETEX new:# 999 v", "PSETEX new:# 999000 v"),
    *("SETNX new:# v", "MSETNX new:# v", "MSET new:# v", "GETSET k:# v", "CAS k:# # v", "DEL k:#"),
    *("UNLINK k:#", "GETDEL k:#", "RENAME k:# new:#", "RENAMENX k:# new:#", "COPY k:# new:#"),
    *("MOVE k:# 1", "INCR k:#", "INCRBY k:# 2", "DECR k:#", "DECRBY k:# 2", "INCRBYFLOAT k:# 0.5"),
    *("APPEND k:# v", "SETRANGE k:# 2 v", "EXPIRE k:# 999", "PEXPIRE k:# 999000", "PERSIST k:#"),
    *("EXPIREAT k:# 9000000000", "PEXPIREAT k:# 9000000000000", "GETEX k:# EX 999"),
    *("TIE k:# text #", "MFILL new:# 999000 v", "STAMP k:# #", "FLUSHDB", "FLUSHALL"),
    *("ACQUIRE new:# line:# ticket:# v 999000", "RELEASE k:# line:# ticket:# #"),
    *("LOCK new:# line:# ticket:# v 999000", "UNLOCK k:# line:# ticket:# # free"),
    *("CLAIM new:# k:# v 999000", "LPUSH l #", "LPUSHX l #", "RPUSH l #", "RPUSHX l #", "LPOP l"),
    *("RPOP l", "LMPOP 1 l LEFT", "LMOVE l other LEFT RIGHT", "RPOPLPUSH l other", "LSET l @ #"),
    *("LTRIM l 1 -1", "LINSERT few BEFORE none #", "LREM l 1 element:#", "BLPOP l 1", "BRPOP l 1"),
    *("BLMOVE l other LEFT RIGHT 1", "BRPOPLPUSH l other 1", "BLMPOP 1 1 l LEFT"),
    *("HSET h element:@ #", "HMSET h element:@ #", "HSETNX h new:# #", "HDEL h element:@"),
    *("HINCRBY h element:@ 1", "HINCRBYFLOAT h element:@ 0.5", "SADD s new:#", "SREM s element:@"),
    *("SPOP s", "SMOVE s other element:@", "SUNIONSTORE other s1 s2", "SINTERSTORE other s1 s2"),
    *("SDIFFSTORE other s1 s2", "ZADD z # element:@", "ZADD z GT CH N element:@"),
    *("ZINCRBY z 999 element:@", "ZREM z element:@", "ZPOPMIN z", "ZPOPMAX z", "ZMPOP 1 z MIN"),
    *("BZPOPMIN z 1", "BZPOPMAX z 1", "BZMPOP 1 1 z MIN", "ZUNIONSTORE other 2 z1 z2"),
    *("ZINTERSTORE other 2 z1 z2", "ZDIFFSTORE other 2 z1 z2", "ZRANGESTORE other z1 0 -1"),
    *("ZREMRANGEBYRANK z 0 0", "ZREMRANGEBYSCORE z @ @", "ZREMRANGEBYLEX z1 [x [y"),
    *("PUBLISH channel #", "SPUBLISH channel #", "XADD x * field #", "XTRIM x MINID 1-#2"),
    *("XDEL x 1-@1", "XSETID x 2-#", "XGROUP CREATECONSUMER x new #", "XACK x old 1-@1"),
    *("XREADGROUP GROUP new bob COUNT 1 STREAMS x >", "XCLAIM x old bob 0 1-@1"),
    *("XAUTOCLAIM x old bob 0 1-#1 COUNT 1", "SORT few STORE other", "SETBIT other @ 1"),
    *("BITFIELD other INCRBY u8 @ 1", "BITOP OR other text k:#", "PFADD other #"),
    *("PFMERGE other p1", "GEOADD g 14.@ 52.# new:#", "GEORADIUS g1 13 52 1 km STORE other"),
    "GEORADIUSBYMEMBER g1 a 1 km STORE other",
    "GEOSEARCHSTORE other g1 FROMMEMBER a BYRADIUS 1 km",
)
"""A transaction or a script has 100,000 of each, on collections of 200,000."""
COSTLIER_WRITES = tuple(
    template
    for template in SMALL_WRITES
    if template.startswith(
        ("XREADGROUP", "XCLAIM", "XAUTOCLAIM", "PFMERGE", "GEORADIUS", "GEOSEARCH")
    )
)
"""These do several things each, so that a request holds fewer of them, but at least 25,000."""
UNMIXABLE_WRITES = tuple(
    template
    for template in SMALL_WRITES
    if template.startswith(("XSETID", "LSET", "LREM", "FLUSH"))
)
"""Mixed with other writes, these would fail, scan a whole list, or delete the others' keys."""
INTERNAL_COMMANDS = frozenset({"EXPIRED", "PRESENT", "EVALSHA"})
"""The declared commands that only servers send, or that no client can reach."""
_SCATTER_PRIME = 7919


def expand_template(template: str, size: int, number: int = 0) -> RawCommand:
    """Return the command in *template*, with this *number*, for collections of *size* elements."""
    return tuple(
        argument.encode()
        for token in template.split()
        for argument in _expand_token(token, size, number)
    )


def _expand_token(token: str, size: int, number: int) -> Iterator[str]:
    if token.endswith("..."):
        for index in range(size):
            yield from _fill_placeholders(token[:-3], size, index).split(",")
    elif token.lstrip("-")[:2] in ("N", "N/", "N*"):
        sign = "-" if token.startswith("-") else ""
        fraction = token.removeprefix("-").removeprefix("N").removeprefix("*")
        numerator, _, denominator = fraction.partition("/")
        yield f"{sign}{size * int(numerator or 1) // int(denominator or 1)}"
    else:
        yield _fill_placeholders(token, size, number)


def _fill_placeholders(argument: str, size: int, number: int) -> str:
    return argument.replace("#", str(number)).replace("@", str(number * _SCATTER_PRIME % size))


def required_keys(template: str) -> list[str]:
    """Return the large keys that *template* needs."""
    names = {argument.partition(":")[0] for argument in template.split()[1:]}
    uses_all_keys = template.startswith(("RANDOMKEY", "DBSIZE", "FLUSH"))
    return [key for key in SETUP_TEMPLATES if key in names or (key == "k" and uses_all_keys)]


def setup_commands_for_key(key: str, size: int) -> Iterator[RawCommand]:
    """Yield the commands that give *key* its *size* elements, none with over 50,000 of them."""
    first, *rest = SETUP_TEMPLATES[key]
    *head, repeated = first.split()
    if repeated.endswith("..."):
        for begin in range(0, size, 50_000):
            numbers = range(begin, min(size, begin + 50_000))
            elements = (
                _fill_placeholders(repeated[:-3], size, number).split(",") for number in numbers
            )
            yield tuple(
                argument.encode() for arguments in (head, *elements) for argument in arguments
            )
    else:
        yield from (expand_template(first, size, number) for number in range(size))
    yield from (expand_template(template, size) for template in rest)
