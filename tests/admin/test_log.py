"""The page "Log" shows no secrets: neither in rows, nor in commands, nor to a search."""

import contextlib

import pytest

from raftlog.apply.transactions.write_set import FORMAT, Inserts, Statement, Updates, WriteSet, encode_write_set
from raftlog.commands import codec
from raftlog.conf import load_settings
from raftlog.operations.inspection.entries import ALL_VALUES, Columns
from raftlog.raft.consensus.entries import COMMAND, TRANSACTION, EntryBatch, Run, client_payload
from tests.apply.log import group_of
from tests.management.raft.test_log import SESSION, START

TABLES = {
    "django_session": Columns(["session_key", "session_data", "expire_date"], [0]),
    "auth_user": Columns(["id", "password", "username"], [0]),
}
SECRETS = ("key-of-a-session", "data-of-a-session", "pbkdf2$hash", "the-card", "sql-secret")


class Source:
    """A log with one entry."""

    commit_index = None
    first_index = last_index = 1

    def __init__(self, payload):
        self.payload = payload

    def read(self, first, last):
        return EntryBatch(1, [Run(count=1, term=1, log_time=START)], [self.payload])


def write_set(*steps):
    tables = [(name, b"") for name in TABLES]
    return client_payload(
        kind=TRANSACTION,
        session=SESSION,
        sequence=1,
        acknowledged_below=0,
        body=encode_write_set(
            WriteSet(format=FORMAT, base=0, flags=0, tables=tables, steps=[*steps], read_tables=[], read_rows=[])
        ),
    )


LOGIN = write_set(
    Inserts(0, [["key-of-a-session", "data-of-a-session", "2026-01-01"]]),
    Updates(1, [1, 2], [[7, b"h" * 16, "pbkdf2$hash", "ada"]]),
    Statement("ALTER ROLE ada PASSWORD 'sql-secret'", []),
)
CALL = codec.encode_command("shop.pay", {"card_token": "the-card", "item": 7})
PAYMENT = group_of(client_payload(COMMAND, SESSION, 1, 0, CALL))


@pytest.mark.parametrize(
    ("payload", "shown", "knows_columns"),
    [(LOGIN, "username='ada'", True), (LOGIN, "", False), (PAYMENT, "item=7", True)],
)
def test_sessions_passwords_and_tokens_are_hidden_from_the_page_and_from_its_search(
    with_admin, payload, shown, knows_columns
):
    """A session key opens the site as its user, so even those who may view every model do not get it."""
    from raftlog.admin import log

    columns = (lambda table, digest: TABLES[table]) if knows_columns else (lambda table, digest: None)
    reader = log.PublicReader(Source(payload), columns, ALL_VALUES)
    [entry] = reader.entries(1, 1)
    page = str(log.shown(entry))
    assert [secret for secret in SECRETS if secret in page] == []
    assert shown in page
    for secret in SECRETS:
        form = log.FilterForm({"text": secret[-8:]})
        assert form.is_valid()
        assert not form.matches(entry)


def test_a_search_without_a_match_reads_a_bounded_part_of_the_log_and_says_where_to_continue(
    with_admin, settings, monkeypatch
):
    from raftlog.admin import log

    class LongSource(Source):
        last_index = 2 * log.SCANNED_ENTRIES
        read_indices = set()

        def read(self, first, last):
            self.read_indices.update(range(first, last + 1))
            return EntryBatch(
                first, [Run(count=1, term=last - first + 1, log_time=START)], [self.payload] * (last - first + 1)
            )

        def close(self):
            pass

    monkeypatch.setattr(log, "NodeSource", lambda settings: LongSource(PAYMENT))
    monkeypatch.setattr(log, "columns_of", lambda database: contextlib.nullcontext(lambda table, digest: None))
    form = log.FilterForm({"text": "nowhere"})
    assert form.is_valid()
    page = log.found(load_settings(), form, ALL_VALUES)
    assert page["entries"] == []
    assert len(LongSource.read_indices) == log.SCANNED_ENTRIES
    assert (page["scanned"], page["older"]) == ((log.SCANNED_ENTRIES + 1, 2 * log.SCANNED_ENTRIES), log.SCANNED_ENTRIES)
