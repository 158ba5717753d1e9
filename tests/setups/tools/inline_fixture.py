import pytest

from tests.setups.tools import steps

pytestmark = pytest.mark.parametrize("repetition", [1, 2])


def test_inline(raft_inline, repetition):
    steps.use_inline(raft_inline)


@pytest.mark.django_db(databases="__all__", transaction=True)
def test_without_a_fixture(repetition):
    steps.use_databases()
