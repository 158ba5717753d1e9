"""A few seeds on each engine, and Django's own code. `.ci/long new-seeds` runs more seeds."""

import pytest

from tests.differential.views.run import compare, migrated_host
from tests.seeds import seeds

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

RUN_HABIT = "from tests.differential.views.habits import run; run({!r})"
HABITS = [
    "a_refusal_names_the_cures",
    "a_test_case_can_query_after_a_refusal",
    "an_async_write_is_refused",
    "a_write_is_refused_while_autocommit_is_off",
    "explicit_blocks_and_calls_commit_by_themselves",
    "the_admin_deletes_selected_rows",
    "an_action_commits_all_of_its_writes_or_none",
    "a_plain_block_is_refused_in_an_action_without_atomic_requests",
    "an_action_fails_if_a_savepoint_or_a_package_would_keep_its_writes",
    "a_rollback_that_passes_no_standing_write_is_allowed",
    "a_transaction_that_is_rolled_back_fails_a_request_that_is_atomic_only_on_replicated",
    "a_write_of_a_request_is_refused_while_autocommit_is_off",
    "an_action_holds_its_lock_until_its_writes_commit",
    "an_action_may_propose",
    "a_hook_in_the_admin_waits_for_the_replicated_commit",
    "a_hook_is_dropped_with_either_block",
    "login_and_logout_change_replicated_sessions",
    "the_database_cache_stores_and_expires",
    "a_connection_getter_that_was_imported_by_name_is_redirected",
]
POSTGRESQL_HABITS = [
    "a_block_in_a_command_has_a_transaction_on_postgresql",
    "hidden_writes_are_refused_on_postgresql",
    "an_aborted_transaction_on_postgresql_fails_the_request",
]


@pytest.fixture(scope="module", params=["sqlite3", "postgresql"])
def host(request, tmp_path_factory):
    with migrated_host(request.param, tmp_path_factory.mktemp("views")) as migrated:
        yield migrated


def test_a_view_does_what_it_does_on_one_database_or_is_refused(host):
    outcomes, differences = compare(host, seeds(25))
    assert not differences, "\n".join(differences)
    assert outcomes.keys() == {"succeeded", "failed", "refused"}


@pytest.mark.parametrize("name", HABITS)
def test_habits(host, name):
    host.shell(RUN_HABIT.format(name))


@pytest.mark.parametrize("name", POSTGRESQL_HABITS)
@pytest.mark.parametrize("host", ["postgresql"], indirect=True)
def test_habits_on_postgresql(host, name):
    host.shell(RUN_HABIT.format(name))
