"""Each kind of log entry is described in plain data for scripts, and in one line for people."""

import datetime
import json
import uuid
from decimal import Decimal

import msgspec

from raftlog.apply.transactions.write_set import (
    FORMAT,
    SKIPPED,
    Abort,
    Addition,
    CallGroup,
    CallRecord,
    Checksum,
    Deletes,
    EndOfCall,
    Inserts,
    Primary,
    SequencePositions,
    Statement,
    Updates,
    WriteSet,
    checksum_body,
    encode_write_set,
)
from raftlog.commands.failures import encode_failure
from raftlog.commands.values import codec
from raftlog.operations.inspection.entries import ALL_VALUES, NO_VALUES, Columns, describe, line_of, plain
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import (
    CHECKSUM,
    COMMAND,
    NO_OP_PAYLOAD,
    OPEN_SESSION,
    SCHEMA,
    TRANSACTION,
    EntryBatch,
    Run,
    client_payload,
)
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.log import group_of

SESSION = bytes(range(16))
SCHEMA_DIGEST = b"12345678"  # digest of the table's columns
COLUMNS = Columns(("id", "name", "stock"), (0,))
TIME = 1_700_000_000_000_000  # microseconds


def columns_of(table, digest):
    return COLUMNS if (table, digest) == ("shop_item", SCHEMA_DIGEST) else None


def entry_of(payload, *, arguments=True):
    visible = ALL_VALUES if arguments else NO_VALUES
    [entry] = describe(EntryBatch(7, [Run(count=1, term=3, log_time=TIME)], [payload]), columns_of, visible)
    return entry


def client(kind, body=b""):
    return client_payload(kind=kind, session=SESSION, sequence=4, acknowledged_below=0, body=body)


def rows(*steps, tables=(("shop_item", SCHEMA_DIGEST),)):
    return client(
        TRANSACTION,
        encode_write_set(
            WriteSet(
                format=FORMAT,
                base=6,
                flags=0,
                tables=list(tables),
                steps=list(steps),
                read_tables=["shop_cart"],
                read_rows=[[0, 1]],
            )
        ),
    )


def test_every_entry_has_index_term_time_kind_and_size():
    entry = entry_of(NO_OP_PAYLOAD)
    assert entry.pop("is_undated")  # as a no-op of 0.2.0, which has only the time of the entry before it
    assert entry == {"index": 7, "term": 3, "time": "2023-11-14T22:13:20.000000+00:00", "kind": "no-op", "bytes": 1}
    assert entry_of(client(OPEN_SESSION))["session"] == SESSION.hex()


def test_a_command_is_described_with_its_arguments():
    arguments = {"item": 3, "note": "n" * 99, "price": Decimal("1.50"), "at": datetime.date(2026, 1, 2)}
    entry = entry_of(group_of(client(COMMAND, codec.encode_command("shop.buy", arguments)), term=3))
    assert (entry["command"], entry["arguments"]) == ("shop.buy", arguments)
    line = line_of(entry)
    assert line.startswith("shop.buy item=3 note='nnn")
    assert "…" in line
    assert json.loads(json.dumps(plain(entry)))["arguments"]["price"] == "1.50"


def test_each_call_of_a_group_is_an_item_with_its_own_outcome_and_rows():
    def record(number, status, result):
        body = codec.encode_command("shop.add", {"number": number})
        return CallRecord(client_payload(COMMAND, b"c" * 16, number, 0, b""), "shop.add", body, status, result)

    calls = [record(1, APPLIED, codec.encode(7)), record(2, FAILED, encode_failure(KeyError("no")))]
    calls += [record(3, SKIPPED, b""), record(4, APPLIED, codec.encode(8))]
    steps = [Inserts(0, [[7, "nail", 5]]), EndOfCall(0), Inserts(0, [[8, "nut", 5]]), EndOfCall(3)]
    write_set = WriteSet(FORMAT, 6, 0, [("shop_item", SCHEMA_DIGEST)], steps, [], [], group=CallGroup(3, calls))
    payload = client(TRANSACTION, encode_write_set(write_set))
    items = list(describe(EntryBatch(7, [Run(1, 3, TIME)], [payload]), columns_of, ALL_VALUES))
    assert [(item["index"], item["sequence"], item["outcome"]) for item in items] == [
        (7, 1, "succeeded"),
        (7, 2, "failed"),
        (7, 4, "succeeded"),
    ]
    assert [[change["values"]["id"] for change in item["changes"]] for item in items] == [[7], [], [8]]
    assert (items[0]["result"], items[1]["exception"]) == (7, "KeyError")


def test_the_rows_of_a_transaction_are_described_with_column_names():
    entry = entry_of(
        rows(
            Inserts(0, [[1, "nail", 5], [2, "screw", 6]]),
            Updates(0, [2], [[1, b"h" * 16, 4]]),
            Deletes(0, [[2, b""]]),
            Addition("shop_item", '"shop_item"."id" = ?', [1], 1, {"stock": -2}, {"name": "tack"}),
        )
    )
    assert [line_of({"changes": [change]}) for change in entry["changes"]] == [
        "insert shop_item id=1 name='nail' stock=5",
        "insert shop_item id=2 name='screw' stock=6",
        "update shop_item id=1: stock=4",
        "delete shop_item id=2",
        "add shop_item stock+=-2 name='tack' where id = ? [1]",
    ]
    assert (entry["base"], entry["rows"], entry["tables"]) == (6, 5, ["shop_item"])
    assert (entry["read_tables"], entry["read_rows"]) == (["shop_cart"], 1)


def test_values_are_named_by_position_where_the_table_had_another_schema():
    """The table may have new columns by now, so their names may not fit the entry's values."""
    entry = entry_of(rows(Updates(0, [2], [[1, b"h" * 16, 4]]), tables=[("shop_item", b"another.")]))
    assert line_of(entry) == "update shop_item key 0=1: column 2=4"


def test_without_arguments_no_value_is_shown():
    body = codec.encode_command("shop.buy", {"card": "4111"}, codec.Keyed("user 4111", "order-4111", b""))
    command = entry_of(group_of(client(COMMAND, body), result=codec.encode("4111"), term=3), arguments=False)
    changed = [
        Inserts(0, [[1, "4111", 5]]),
        Updates(0, [1], [["4111", b"h" * 16, "4111"]]),
        Deletes(0, [["4111", b""]]),
        Addition("shop_item", '"name" = ?', ["4111"], 1, {"stock": 4111}, {"name": "4111"}),
    ]
    changes = entry_of(rows(*changed), arguments=False)
    for entry in (command, changes):
        assert "4111" not in line_of(entry) + json.dumps(plain(entry))
    assert line_of(command) == "shop.buy …"
    assert line_of(changes) == "insert shop_item; update shop_item; delete shop_item; add shop_item"


def test_other_kinds_of_entries_are_described_in_one_line():
    schema = WriteSet(
        format=FORMAT,
        base=6,
        flags=0,
        tables=[],
        steps=[Statement("CREATE TABLE x\n (a)", [])],
        read_tables=[],
        read_rows=[],
    )
    assert line_of(entry_of(client(SCHEMA, encode_write_set(schema)))) == "CREATE TABLE x (a)"
    assert line_of(entry_of(client(CHECKSUM, checksum_body(Checksum("shop_item", 1, b""))))) == "checksum shop_item"
    schema.steps = [Primary("b", "host=b", 3), Abort("raftlog-7-f"), SequencePositions([("item_id_seq", 9, True)])]
    line = line_of(entry_of(client(SCHEMA, encode_write_set(schema))))
    assert line == "primary b; abort raftlog-7-f; counter of item_id_seq = 9"
    opening = client_payload(
        kind=OPEN_SESSION, session=bytes(16), sequence=0, acknowledged_below=0, body=b"gunicorn (process 7) on web-1"
    )
    assert line_of(entry_of(opening)) == f"client session {32 * '0'} of gunicorn (process 7) on web-1"
    configuration = Configuration("c" * 32, {n: Server(f"ws://{n}") for n in "abc"}, ("a", "b"), learners=("c",))
    assert line_of(entry_of(encode_configuration(configuration))) == "voters a, b; learners c"


def test_an_entry_that_cannot_be_decoded_is_described_as_such():
    for kind in (TRANSACTION, SCHEMA):
        assert "cannot be decoded" in line_of(entry_of(client(kind, b"\xc1\xff")))
    wrong = WriteSet(format=FORMAT, base=6, flags=0, tables=[], steps=[Inserts(5, [[1]])], read_tables=[], read_rows=[])
    assert "IndexError" in line_of(entry_of(client(TRANSACTION, encode_write_set(wrong))))


def test_plain_makes_json_of_any_argument():
    keys = {uuid.UUID(int=1): b"\x01", 5: [datetime.timedelta(1), (1, None)]}
    assert plain(keys) == {str(uuid.UUID(int=1)): "01", "5": ["1 day, 0:00:00", [1, None]]}
    assert msgspec.json.encode(plain(keys))
