"""A released version of the state machine never changes: servers of that release run it too."""

from multipaxos.machines.dictionary import SecondDictionary

SECOND_VERSION = """
APPEND CAS DBSIZE DECR DECRBY DEL EVALSHA EXISTS EXPIRE EXPIREAT EXPIRED EXPIRETIME FLUSHALL
FLUSHDB GET GETDEL GETEX GETRANGE GETSET INCR INCRBY INCRBYFLOAT KEYS MEMORY MGET MSET MSETNX
PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PSETEX PTTL RANDOMKEY RENAME SCAN SET SETEX SETNX SETRANGE
STRLEN TOUCH TTL TYPE UNLINK
"""


def test_the_second_version_has_the_commands_of_its_release() -> None:
    """A new command belongs into NEW_IN_THIRD, or an upgraded server would apply it too early."""
    assert sorted(SecondDictionary.forms) == SECOND_VERSION.split()
