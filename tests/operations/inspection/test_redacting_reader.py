"""A result that repeats one of its secrets is shown without its texts, however many secrets it has."""

import pytest

from raftlog.operations.inspection.redacting_reader import MAX_SEARCHES, redact_call
from raftlog.utils.redaction import OMITTED


def tokens(count):
    return [f"k{number:08}" for number in range(count)]


@pytest.mark.parametrize("count", [1, MAX_SEARCHES])
@pytest.mark.parametrize(
    ("link", "is_shown"), [("other", True), ("{}/path", False), ("path/{}", False), ("a/{}/b", False), ("{:.8}", True)]
)
def test_a_link_with_one_of_the_secrets_is_not_shown(count, link, is_shown):
    link = link.format(tokens(count)[-1])
    call = {"command": "shop.invite", "arguments": {}, "result": [{"token": each} for each in tokens(count)]}
    call["result"].append({"link": link})
    redact_call(call)
    assert (link in repr(call["result"])) is is_shown


def test_a_result_with_too_many_secrets_to_search_for_keeps_only_its_numbers():
    result = [*({"token": each} for each in tokens(MAX_SEARCHES + 1)), {"link": "other", "sent": 7}]
    call = {"command": "shop.invite", "arguments": {}, "result": result}
    redact_call(call)
    assert set(call["result"]) == {OMITTED, 7}
