"""People see that two secrets differ, but not the secrets."""

from raftlog.operations.inspection.secrets import hide, without_secret_literals, without_secrets


def test_only_equal_secrets_get_equal_texts():
    assert hide("sesame") == hide("sesame") != hide("barley")
    assert "sesame" not in hide("sesame")


def test_a_value_is_hidden_if_its_column_or_table_has_a_secret_name():
    assert without_secrets("user", {"name": "ann", "password": "x"}) == {"name": "ann", "password": hide("x")}
    assert without_secrets("raftlog_scheduledcall", {"body": b"x"}) == {"body": hide(b"x")}
    assert without_secrets("django_session", {"data": "x"}) == {"data": hide("x")}


def test_an_unnamed_column_of_an_unknown_table_is_hidden_since_it_may_be_secret():
    assert without_secrets("gone", {"column 1": "x"}) == {"column 1": hide("x")}


def test_texts_are_hidden_only_in_a_statement_that_names_a_secret():
    assert without_secret_literals("UPDATE u SET token = 'it''s'") == "UPDATE u SET token = 'hidden'"
    assert without_secret_literals("UPDATE u SET name = 'ann'") == "UPDATE u SET name = 'ann'"


def test_a_field_with_a_secret_name_is_hidden_at_any_depth():
    def arguments(password):
        return {"forms": [({"name": "ann", "login": {"password": password}},)]}

    assert without_secrets("shop.sign_up", arguments("x")) == arguments(hide("x"))
