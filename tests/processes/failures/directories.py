"""Directories and databases that are lost, damaged, exchanged, copied or edited, and disks that fail."""

import json
import os
import shutil
import sqlite3
from contextlib import closing

from tests.processes.failures.operator import TIMEOUT
from tests.processes.failures.provoked import provokes
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE


def remove_database(node):
    for file in node.directory.glob("db.sqlite3*"):
        file.unlink()


def flip_a_byte(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def edit(node, sql):
    with closing(sqlite3.connect(node.database, timeout=TIMEOUT)) as raw, raw:
        raw.execute(sql)


def fault(node, **what):
    """Set the faults that the disk under a node's directory has from now on."""
    path = node.environment[ENVIRONMENT_VARIABLE]
    with open(f"{path}.new", "w") as file:
        json.dump(what, file)
    os.replace(f"{path}.new", path)


# The log


@provokes("A host has lost its data directory")
def log_is_lost(operator):
    node = operator.cluster["c"]
    node.kill()
    shutil.rmtree(node.settings.data_dir)
    operator.cluster.kill("ab")  # so that only the database can tell that it is not the only copy
    code, output = operator.run(node, "python manage.py raft check-host")
    assert (code, "--rejoin" in output, "--adopt" in output) == (1, True, False), output
    assert not node.settings.data_dir.exists()
    for other in "ab":
        operator.cluster[other].start()
    operator.start_in_vain(node)
    yield "c"


@provokes("The data directory was deleted under a running node")
def log_is_deleted_under_the_node(operator):
    node = operator.cluster["c"]
    (kept := node.directory / "kept").mkdir()
    for file in node.settings.data_dir.glob("*.segment"):
        file.rename(kept / file.name)
    assert node.wait(TIMEOUT) == 2
    node.stop()
    yield "c"
    for file in kept.iterdir():
        file.rename(node.settings.data_dir / file.name)


@provokes("Every host has lost its data directory")
def all_logs_are_lost(operator):
    cluster = operator.cluster
    cluster.kill("abc")
    for node in cluster:
        shutil.rmtree(node.settings.data_dir)
    for node in cluster:
        operator.start_in_vain(node)
    yield "c"
    code, output = operator.run(cluster["a"], "python manage.py raft init --adopt")
    assert code == 0, output
    operator.steps = [("a", "python manage.py raft run")]
    for node_id in "bc":
        operator.steps += [(node_id, f"python manage.py raft {step}") for step in ("recover --rejoin", "run")]
    operator.steps.append(("a", "python manage.py raft add"))
    operator.carry_out()
    operator.steps = []


@provokes("An older copy of the data directory was restored")
def log_is_older(operator):
    node = operator.cluster["c"]
    node.stop()
    copy = node.directory / "copy"
    shutil.copytree(node.settings.data_dir, copy)
    node.start()
    operator.write(operator.cluster["a"])
    operator.cluster.wait_all_applied(TIMEOUT)
    node.stop()
    shutil.rmtree(node.settings.data_dir)
    copy.rename(node.settings.data_dir)
    operator.start_in_vain(node)
    yield "c"


@provokes("A host has lost its disk")
def disk_is_lost(operator):
    node = operator.cluster["c"]
    node.kill()
    shutil.rmtree(node.directory)
    node.start()
    operator.wait_until_up(node)
    yield "a"


@provokes("The log is corrupted")
def log_is_damaged(operator):
    node = operator.cluster["c"]
    node.kill()
    (segment, *_) = sorted(node.settings.data_dir.glob("*.segment"))
    flip_a_byte(segment, 512 + 100)  # in the payload of the first record
    operator.start_in_vain(node)
    yield "c"


@provokes("The data directory's identity file is corrupted")
def metadata_is_damaged(operator):
    node = operator.cluster["c"]
    node.kill()
    flip_a_byte(node.settings.data_dir / "metadata", 60)
    operator.start_in_vain(node)
    yield "c"


# The database


@provokes("The database file is corrupted")
def database_is_damaged(operator):
    node = operator.cluster["c"]
    node.stop()
    with node.database.open("r+b") as file:
        file.write(os.urandom(100))  # the file's header
    operator.start_in_vain(node)
    yield "c"


@provokes("A table is corrupted")
def table_is_damaged(operator):
    """The node starts with it, and cannot apply what comes."""
    node = operator.cluster["c"]
    node.stop()
    with closing(sqlite3.connect(node.database)) as raw:
        ((page,),) = raw.execute("SELECT rootpage FROM sqlite_master WHERE name = 'bench_row'")
        ((size,),) = raw.execute("PRAGMA page_size")
    with node.database.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"\xff" * size)
    node.start()
    operator.write(operator.cluster["a"])
    yield "c"


@provokes("The database was replaced by another cluster's")
def database_is_exchanged(operator):
    node = operator.cluster["c"]
    node.stop()
    edit(node, f"UPDATE raftlog_appliedindex SET cluster_id = '{'f' * 32}'")
    operator.start_in_vain(node)
    yield "c"


@provokes("Another program has modified the database")
def database_is_edited(operator):
    edit(operator.cluster["c"], "UPDATE bench_row SET value = 'by hand' WHERE value = 'row 0'")
    yield "a"


# The disk


@provokes("A disk is full")
def disk_is_full(operator):
    node = operator.cluster["c"]
    fault(node, write={"errno": "ENOSPC"})
    operator.write(operator.cluster["a"])
    yield "a"
    fault(node)


@provokes("A disk write has failed")
def sync_fails(operator):
    node = operator.cluster["c"]
    fault(node, sync={"errno": "EIO", "match": ".segment"})
    operator.write(operator.cluster["a"])
    assert node.wait(TIMEOUT) == 2  # the exit code of `raft run` when its disk has failed
    node.stop()  # it has ended: nobody misses it
    yield "c"
    fault(node)
