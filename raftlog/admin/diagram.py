"""Lays out the nodes and links of the SVG cluster diagram in the admin. Keeps no state."""

import math
from typing import Any, Final

from raftlog.operations.status.cells import has_diverged, member_state
from raftlog.operations.status.report import ClusterReport, MemberReport

WIDTH, HEIGHT, RADIUS = 460, 270, 28  # the diagram's size, and the radius of a node
HEIGHT_OF_MANY: Final = 340  # the diagram's height with five or more nodes
HEIGHT_OF_ONE: Final = 80
LETTER_WIDTH: Final = 11  # on average, in a node's name


def picture(report: ClusterReport) -> dict[str, Any]:
    """Place the report's nodes on an ellipse and connect them."""
    rows = report.members
    nodes, places = [], {}
    height = HEIGHT if len(rows) < 5 else HEIGHT_OF_MANY
    if len(rows) == 1:
        height = HEIGHT_OF_ONE
    for number, row in enumerate(rows):
        angle = 2 * math.pi * number / max(len(rows), 1) - math.pi / 2
        x = WIDTH / 2 + math.cos(angle) * (WIDTH / 2 - 90) * (len(rows) > 1)
        y = height / 2 + math.sin(angle) * (height / 2 - 56) * (len(rows) > 1)
        places[row.node_id] = (round(x, 1), round(y, 1))
        # The label goes above or below the node, on the outside, so that links do not cross it.
        label_y = -RADIUS - 10 if y < height / 2 - 1 else RADIUS + 20
        half_width = max(RADIUS, LETTER_WIDTH * (len(row.node_id) + 2) // 2)  # a long name widens the node
        nodes.append(
            {"x": round(x, 1), "y": round(y, 1), "state": state_of(row), "row": row}
            | {"label": label_of(row, report), "label_y": label_y, "half_width": half_width}
        )
    links = []
    for number, row in enumerate(rows):
        for other in rows[number + 1 :]:
            ends = (row.links.get(other.node_id), other.links.get(row.node_id))
            if not row.reachable and not other.reachable:
                continue
            is_up = all(end for end in ends if end is not None) and row.reachable and other.reachable
            leads = report.leader_id in (row.node_id, other.node_id)
            if leads and (row.silent or other.silent):
                is_up = False
            (x1, y1), (x2, y2) = places[row.node_id], places[other.node_id]
            kind = ("leads" if leads else "peers") if is_up else "down"
            links.append({"x1": x1, "y1": y1, "x2": x2, "y2": y2, "kind": kind})
    # The picture ends below the lowest node and its text.
    lowest = max((y for _, y in places.values()), default=0.0)
    return {"width": WIDTH, "height": round(lowest) + RADIUS + 30, "radius": RADIUS, "nodes": nodes, "links": links}


def state_of(row: MemberReport) -> str:
    if not (row.reachable or row.up):
        return "down"
    return row.role if row.up else "ill"


def label_of(row: MemberReport, report: ClusterReport) -> str:
    """Return the text below the node's name."""
    if row.up and not row.reachable:
        return "the only member"
    if row.reachable and row.kind in ("learner", "joining", "leaving", "waiting") and not has_diverged(row, report):
        return row.kind
    return member_state(row, report)
