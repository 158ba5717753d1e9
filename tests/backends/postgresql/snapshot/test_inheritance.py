"""Row images are positional, so an heir keeps its columns in the order that a restore gives them."""

import pytest

from raftlog.exceptions.database import NotReplicable

pytestmark = pytest.mark.postgresql

PARENTS = "CREATE TABLE first (a int, b int); CREATE TABLE second (c int)"


@pytest.mark.parametrize(
    ("columns", "change"),
    [
        ("(own int) INHERITS (first)", "ALTER TABLE first ADD later int"),
        ("() INHERITS (first, second)", "ALTER TABLE first ADD later int"),
        ("(b int, a int)", "ALTER TABLE heir INHERIT first"),
    ],
)
def test_a_change_that_a_restore_would_reorder_is_refused(hosts, columns, change):
    hosts[0].run(f"{PARENTS}; CREATE TABLE heir {columns}")
    with pytest.raises(NotReplicable, match="heir would have its inherited columns in another order"):
        hosts[0].run(change)


@pytest.mark.parametrize(
    ("columns", "change", "names"),
    [
        ("() INHERITS (first)", "ALTER TABLE first ADD later int", "a b later"),
        ("(own int, b int) INHERITS (second, first)", "ALTER TABLE heir ADD later int", "c a b own later"),
        ("(a int, b int, own int)", "ALTER TABLE heir INHERIT first", "a b own"),
    ],
)
def test_other_changes_reach_every_host(hosts, columns, change, names):
    hosts[0].run(f"{PARENTS}; CREATE TABLE heir {columns}")
    hosts[0].run(change)
    hosts[1].catch_up()
    query = "SELECT attname FROM pg_attribute WHERE attrelid = 'heir'::regclass AND attnum > 0 ORDER BY attnum"
    assert [name for (name,) in hosts[1].run(query)] == names.split()
