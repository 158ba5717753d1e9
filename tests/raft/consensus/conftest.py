"""A failed assertion of the random histories shows its values."""

import pytest

pytest.register_assert_rewrite("tests.raft.consensus.chaos")
