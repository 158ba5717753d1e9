"""Numbers and lists of nodes, as the story words them."""

from collections.abc import Sequence

WORDS = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")


def word(number: int) -> str:
    return WORDS[number] if number < len(WORDS) else str(number)


def named(node_ids: Sequence[str]) -> str:
    """Return "node a" or "nodes a, b and c", because a bare "a" reads as an article."""
    *others, last = node_ids
    return f"nodes {', '.join(others)} and {last}" if others else f"node {last}"


def are(node_ids: Sequence[str], state: str) -> str:
    """Return a sentence such as "Nodes a and b are down."."""
    return f"{named(node_ids).capitalize()} {'is' if len(node_ids) == 1 else 'are'} {state}."
