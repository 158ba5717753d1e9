"""Compares the results that two builds print for the same subcommand.

Most fields of an answer have a default. A build that misses a renamed field therefore raises no error, but shows an
empty value where the other build shows a real one.
"""

from tests.formats.messages import REMOVED_FIELDS


def fields_of(value, path=""):
    """Return {path: whether it has a value} for everything in a JSON value.

    The items of a list share their paths, unless they have a node ID.
    """
    fields = {path: bool(value)}
    if isinstance(value, dict):
        children = [(f"{path}/{key}", child) for key, child in value.items()]
    elif isinstance(value, list):
        children = [(f"{path}/{_label(child)}", child) for child in value]
    else:
        children = []
    for child_path, child in children:
        for each, has_value in fields_of(child, child_path).items():
            fields[each] = fields.get(each, False) or has_value
    return fields


def _label(item):
    return item.get("node_id", "*") if isinstance(item, dict) else "*"


def differing_fields(old, new):
    """Return the paths that the new result has lost, or that have a value in only one result. It may add fields."""
    new_fields = fields_of(new)
    expected = {
        path: has_value for path, has_value in fields_of(old).items() if REMOVED_FIELDS.isdisjoint(path.split("/"))
    }
    return {path for path, has_value in expected.items() if new_fields.get(path) != has_value}
