import pytest

from tests.upgrade.results import differing_fields

OLD = {"term": 3, "members": [{"node_id": "a", "uptime": 1.5}, {"node_id": "b", "uptime": 2.5}]}


def test_other_values_and_added_fields_are_not_differences():
    new = {"term": 4, "added": 1, "members": [{"node_id": "b", "uptime": 9.0}, {"node_id": "a", "uptime": 8.0}]}
    assert differing_fields(OLD, new) == set()


@pytest.mark.parametrize("row", [{"node_id": "b", "uptime": 0.0}, {"node_id": "b", "running_for": 2.5}])
def test_a_field_that_one_member_lacks_is_a_difference(row):
    new = OLD | {"members": [OLD["members"][0], row]}
    assert differing_fields(OLD, new) == {"/members/b/uptime"}


def test_a_field_that_only_the_old_build_misses_is_a_difference():
    assert differing_fields(OLD | {"term": 0}, OLD) == {"/term"}
