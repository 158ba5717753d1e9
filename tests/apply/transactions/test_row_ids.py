"""The key alone decides the ID of a row, and different keys have different IDs."""

from hashlib import blake2b

from raftlog.apply.transactions.row_ids import encode_set, id_at_zero, ids_in_portions, ids_of, offset


def test_ids_are_part_of_the_format():
    assert ids_of([(7,), (-(2**63),)]) == {7, -(2**63)}
    assert ids_of([("tea",)]) == {int.from_bytes(blake2b(b"\x91\xa3tea", digest_size=8).digest(), "big", signed=True)}
    assert ids_of([("team_id", 2**63 - 1)]) == {offset(id_at_zero(("team_id",)), 2**63 - 1)}


def test_no_two_keys_share_an_id_and_each_fits_a_bigint():
    numbers = [*range(5_000), 65_536, 2**63 - 1, -(2**63)]
    keys = [(), *(key for n in numbers for key in ((n,), (str(n),), ("a", n), ("b", n), ("a", str(n))))]
    ids = ids_of(keys)
    assert len(ids) == len(keys)
    assert all(-(2**63) <= each < 2**63 for each in ids)


def test_an_encoded_set_stands_for_its_keys():
    keys = [(1,), ("tea",), ("name", b"x"), ()]
    assert list(ids_in_portions([(None, "a"), encode_set(keys)])) == [ids_of([(None, "a")]), ids_of(keys)]
