"""Tests the memory usage that the INFO command reports."""

import resource
from types import SimpleNamespace

import pytest

from multipaxos.system import memory
from multipaxos.system.usage import process_usage


@pytest.mark.parametrize("platform, reported", [("darwin", 2**26), ("linux", 2**16)])
def test_memory_is_in_bytes_without_proc(monkeypatch, tmp_path, platform, reported):
    """The kernel of macOS counts bytes, and that of Linux counts KiB."""
    used = SimpleNamespace(ru_maxrss=reported, ru_utime=0, ru_stime=0)
    monkeypatch.setattr(resource, "getrusage", lambda _: used)
    monkeypatch.setattr(memory, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(memory, "Path", lambda _: tmp_path / "missing")

    current_and_peak_bytes = process_usage()[:2]
    assert current_and_peak_bytes == (2**26, 2**26)
