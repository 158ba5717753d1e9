"""Each row of the threat model in SECURITY.md has tests, and those exist."""

import ast

import pytest

from tests.architecture.source import ROOT

pytestmark = pytest.mark.parts

SECTION = (ROOT / "SECURITY.md").read_text().split("\n## Threat model\n")[1].split("\n## ")[0]
ROWS = [line.strip("| ").split(" | ") for line in SECTION.splitlines() if line.startswith("|")][2:]

# The first cell of each row -> a file -> its tests that check the row's claims.
TESTS = {
    "An anonymous client of the node's port": {
        "tests/raft/transport/test_consumers.py": [
            "test_a_false_proof_closes_with_wrong_secret",
        ],
        "tests/node/test_probes.py": [
            "test_only_trusted_clients_see_metrics_and_the_text_of_problems",
        ],
        "tests/admin/test_links.py": [
            "test_a_visitor_without_a_link_or_cookie_sees_nothing",
        ],
        "tests/processes/test_flood.py": [
            "test_under_a_flood_a_node_grows_by_at_most_50_mb_a_member_rejoins_and_no_election_occurs",
        ],
        "tests/processes/test_public_port.py": [
            "test_idle_connections_displace_each_other_and_no_member_or_other_address",
            "test_a_full_site_answers_503_but_admits_members_and_probes",
        ],
        "tests/conf/test_conf.py": [
            "test_a_short_secret_key_is_refused_in_a_cluster_of_several_hosts",
        ],
    },
    "Somebody on the network between the nodes": {
        "tests/processes/test_encrypted_traffic.py": [
            "test_relays_between_the_hosts_see_no_planted_value",
        ],
        "tests/raft/transport/test_frame_cipher.py": [
            "test_the_first_frame_that_a_relay_has_disturbed_is_refused",
            "test_a_relay_cannot_lower_the_version",
        ],
    },
    "A visitor of the site": {
        "tests/contrib/backups/test_private.py": [
            "test_a_backup_storage_that_the_site_serves_is_an_error",
        ],
        "tests/contrib/backups/test_backup_subcommand.py": [
            "test_a_backup_is_not_made_where_the_site_would_serve_it",
        ],
        "tests/middleware/test_actor.py": [
            "test_a_session_that_is_no_longer_valid_names_no_user_and_is_left_alone",
        ],
        "tests/deployment/test_proxies.py": [
            "test_an_upload_never_runs_as_a_page_of_the_site",
            "test_a_client_cannot_forge_a_forwarding_header",
        ],
    },
    "A client of the site's `ChangesConsumer`": {
        "tests/contrib/feed/test_withdrawal.py": ["test_a_subscription_ends_when_access_is_withdrawn"],
        "tests/contrib/feed/test_consumer.py": [
            "test_a_user_without_permission_for_a_model_is_refused",
            "test_an_anonymous_visitor_follows_only_the_models_that_the_project_opens",
            "test_an_anonymous_visitor_does_not_learn_which_models_exist",
            "test_a_model_whose_keys_are_secret_is_refused_by_default",
            "test_a_refused_connection_cannot_subscribe_again",
            "test_a_connection_that_does_not_subscribe_is_closed",
        ],
    },
    "Staff with only a `view_` permission": {
        "tests/admin/test_permissions.py": [
            "test_the_log_pages_show_a_value_only_with_the_permission_for_it",
            "test_the_log_pages_require_both_of_their_permissions",
            "test_a_search_or_a_filter_does_not_confirm_a_value_that_is_hidden",
            "test_the_consistency_page_shows_a_row_only_to_those_who_may_view_it",
        ],
        "tests/admin/test_row_access.py": [
            "test_a_row_that_the_admin_hides_is_neither_shown_nor_found",
            "test_a_field_that_the_admin_leaves_out_is_neither_shown_nor_found",
            "test_a_comparison_shows_only_what_the_admin_shows",
        ],
        "tests/admin/test_scheduled.py": [
            "test_values_are_shown_only_with_the_permission_for_arguments",
            "test_neither_a_search_nor_a_filter_confirms_a_hidden_value",
            "test_an_action_needs_its_permission_and_a_confirmation",
        ],
        "tests/client/test_request_name.py": [
            "test_the_owner_of_a_wait_or_a_lock_has_the_pattern_and_not_the_path",
        ],
        "tests/browser/test_cluster_pages.py": [
            "test_staff_without_the_permission_see_and_cannot_act",
        ],
    },
    "A reader of the logs, the status or the metrics": {
        "tests/client/test_request_name.py": [
            "test_a_refused_request_is_logged_without_its_path",
        ],
        "tests/operations/divergence/test_diagnosis.py": [
            "test_a_divergence_names_rows_and_columns_but_no_value",
        ],
        "tests/utils/test_redaction.py": [
            "test_a_mistake_in_the_settings_is_reported_without_the_secret",
            "test_an_entry_that_the_database_rejects_is_reported_without_its_values",
        ],
    },
    "A reader of the backup storage, if `BACKUP_ENCRYPTION_KEYS` is set": {
        "tests/contrib/backups/test_encryption.py": [
            "test_a_file_is_stored_encrypted_and_read_back",
            "test_nothing_is_stored_without_the_extra",
        ],
    },
    "Another user of the host": {
        "tests/raft/log/test_access.py": [
            "test_other_users_have_no_rights_to_a_new_database",
            "test_the_nodes_socket_is_open_to_the_group_and_to_no_other_user",
        ],
        "tests/contrib/backups/test_private.py": [
            "test_a_stored_backup_is_private_whatever_the_umask",
            "test_a_database_that_is_moved_aside_becomes_private",
        ],
        "tests/backends/postgresql/snapshot/test_database.py": [
            "test_a_dump_is_private_whatever_the_umask",
        ],
        "tests/backends/postgresql/snapshot/test_pg_dump.py": [
            "test_the_arguments_of_pg_dump_have_no_secret",
        ],
    },
    "Another database role, which can only read": {
        "tests/backends/postgresql/own_objects/test_setup.py": [
            "test_other_roles_have_only_the_privileges_that_a_transaction_needs",
            "test_a_role_that_can_only_read_gets_no_marker",
        ],
        "tests/backends/postgresql/schema/test_roles.py": [
            "test_a_repeated_statement_cannot_return_to_the_nodes_role",
        ],
        "tests/utils/test_redaction.py": [
            "test_a_published_connection_with_a_secret_is_refused_without_repeating_it",
        ],
    },
}


def test_the_table_covers_everybody_who_is_not_trusted():
    who = " ".join(row[0] for row in ROWS)
    expected = ("anonymous client", "`view_` permission", "reader of the logs", "user of the host", "database role")
    assert [each for each in expected if each not in who] == []
    assert "ChangesConsumer" in who


def test_the_table_has_exactly_the_rows_whose_tests_are_listed():
    assert [row[0] for row in ROWS] == list(TESTS)


@pytest.mark.parametrize("who", TESTS)
def test_each_row_has_tests_that_exist(who):
    assert TESTS[who]
    for path, names in TESTS[who].items():
        module = ast.parse((ROOT / path).read_text())
        defined = [node.name for node in module.body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        assert names, path
        assert [name for name in names if name not in defined or not name.startswith("test_")] == [], path
