"""A result that repeats one of its secrets is shown without its texts, however many secrets it has."""

import pytest

from raftlog.operations.inspection.redacting_reader import MAX_SEARCHES, _contains_any, redact_call


def tokens(count):
    return [f"k{number:08}" for number in range(count)]


@pytest.mark.parametrize("count", [1, MAX_SEARCHES, MAX_SEARCHES + 1])
@pytest.mark.parametrize(
    ("link", "is_shown"), [("other", True), ("{}/path", False), ("path/{}", False), ("a/{}/b", False), ("{:.8}", True)]
)
def test_a_link_with_one_of_the_secrets_is_not_shown(count, link, is_shown):
    link = link.format(tokens(count)[-1])
    call = {"command": "shop.invite", "arguments": {}, "result": [{"token": each} for each in tokens(count)]}
    call["result"].append({"link": link})
    redact_call(call)
    assert (link in repr(call["result"])) is is_shown


@pytest.mark.parametrize("text", ["k00000007", "k00000007 and more", "at the end k00000007", "a short one"])
def test_a_secret_is_found_anywhere_in_the_text(text):
    assert _contains_any(text, [*tokens(2 * MAX_SEARCHES), "short"])


def test_the_text_is_not_searched_once_for_each_of_many_secrets():
    searches = []

    class Text(str):
        __slots__ = ()

        def __contains__(self, part):
            searches.append(part)
            return super().__contains__(part)

    assert not _contains_any(Text("nothing of interest"), tokens(10 * MAX_SEARCHES))
    assert len(searches) <= MAX_SEARCHES
