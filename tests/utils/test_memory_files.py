import os
import sys

import pytest

from raftlog.utils.memory_files import create_memory_file


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files in memory")
def test_a_python_without_memfd_create_gets_a_file_that_its_programs_do_not_inherit(monkeypatch):
    """Without one, every query on such a Python would ask the node, instead of reading the lease."""
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(create_memory_file("example"), "w+b", buffering=0) as file:
        file.write(b"shared")
        assert os.pread(file.fileno(), 10, 0) == b"shared"
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:example")
        assert not os.get_inheritable(file.fileno())
