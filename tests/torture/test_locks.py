"""The workload `locks` finds each mistake in invented logs."""

from tests.torture.locks import judge


def held(token, *moments):
    return [
        ("A", 0, moments[0]),
        ("E", token, moments[0]),
        *(("C", token, at) for at in moments),
        ("X", 0, moments[-1]),
    ]


def test_moments_of_two_tokens_that_interleave_are_found():
    figures, problems = judge({"a": held(7, 1.0, 2.0), "b": held(9, 1.5, 1.6)})
    assert problems == ["two valid leases: token 7 of a until 2.000, token 9 of b from 1.500"]
    assert (figures["leases"], figures["checks passed"]) == (2, 4)


def test_a_token_that_does_not_grow_is_found():
    _, problems = judge({"a": held(9, 1.0, 2.0), "b": held(7, 3.0)})
    assert problems == ["token 7 of b came after token 9 of a"]


def test_one_after_the_other_is_well():
    assert judge({"a": held(7, 1.0, 2.0) + held(11, 5.0), "b": held(9, 2.5, 4.9)})[1] == []
    assert judge({})[1] == ["nobody ever held the lock"]
