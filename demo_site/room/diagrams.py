"""Mermaid diagrams as lists of their arrows, because drawing them would need a script from the network."""

import re

from django.utils.html import format_html, format_html_join

NOT_SHOWN = "A diagram is left out here. The published documentation shows it."
FRONT_MATTER = re.compile(r"\A---\n.*?\n---\n", re.DOTALL)
# Lines that affect only the layout or the colors.
LAYOUT = re.compile(r"(%%|(autonumber|direction|classDef|class|style|linkStyle|activate|deactivate)\b).*")

PARTICIPANT = re.compile(r"(?:participant|actor) (\w+)(?: as (.+))?")
MESSAGE = re.compile(r"(\w+) *--?(?:>>|>|\))[+-]? *(\w+) *: *(.*)")
NOTE = re.compile(r"Note (?:over|left of|right of) ([\w, ]+): *(.*)")

STATE = re.compile(r'state "(.*)" as (\w+)')
TRANSITION = re.compile(r"(\w+|\[\*\]) *--> *(\w+|\[\*\])(?: *: *(.*))?")

SHAPE = re.compile(r'(\w+)[\[({]+(?:"([^"]*)"|([^\])}"]*))[\])}]+')
GROUP = re.compile(r"subgraph (.+)")
ARROW = re.compile(r" *(<?)(?:-- (.+?) )?(?:-->|-\.->|==>)(?:\|(.*?)\|)? *")


class UnknownSyntax(Exception):
    """The diagram has a line without which its list could be wrong."""


def diagram_as_html(source: str) -> str:
    """Return a list of the diagram's arrows, or a remark if its syntax is not known here."""
    lines = [line.strip() for line in FRONT_MATTER.sub("", source).splitlines()]
    heading, *body = [line for line in lines if line and not LAYOUT.fullmatch(line)] or ["empty"]
    readers = {"sequenceDiagram": _messages, "stateDiagram-v2": _transitions, "flowchart": _edges, "graph": _edges}
    try:
        items = readers[heading.split()[0]](body)
    except KeyError, UnknownSyntax:
        return format_html('<p class="diagram">{}</p>', NOT_SHOWN)
    rows = format_html_join("", "<li><b>{}</b>{}</li>", ((_plain(who), _plain(what)) for who, what in items))
    return format_html('<ul class="diagram">{}</ul>', rows)


def _plain(text: str) -> str:
    return re.sub(r"<br */?>", " ", text).replace('"', "")


def _item(who: str, label: str | None) -> tuple[str, str]:
    return who, f": {label}" if label else ""


def _messages(lines: list[str]) -> list[tuple[str, str]]:
    names: dict[str, str] = {}
    items = []
    for line in lines:
        if found := PARTICIPANT.fullmatch(line):
            names[found[1]] = found[2] or found[1]
        elif found := MESSAGE.fullmatch(line):
            items.append(_item(" → ".join(names.get(each, each) for each in (found[1], found[2])), found[3]))
        elif found := NOTE.fullmatch(line):
            is_wide = "," in found[1]  # then it also spans the participants between the two that it names
            items.append(_item("Note" if is_wide else names.get(found[1], found[1]), found[2]))
        else:
            raise UnknownSyntax(line)
    return items


def _transitions(lines: list[str]) -> list[tuple[str, str]]:
    names = {found[2]: found[1] for line in lines if (found := STATE.fullmatch(line))}
    items = []
    for line in lines:
        if found := TRANSITION.fullmatch(line):
            source = "Start" if found[1] == "[*]" else names.get(found[1], found[1])
            target = "End" if found[2] == "[*]" else names.get(found[2], found[2])
            items.append(_item(f"{source} → {target}", found[3]))
        elif not STATE.fullmatch(line):
            raise UnknownSyntax(line)
    return items


def _edges(lines: list[str]) -> list[tuple[str, str]]:
    names: dict[str, str] = {}
    groups: list[str] = []  # the titles of the open subgraphs
    items = []
    for line in lines:
        if found := GROUP.fullmatch(line):
            shape = SHAPE.fullmatch(found[1])
            groups.append(shape[2] or shape[3] if shape else found[1])
            names[shape[1] if shape else found[1]] = groups[-1]
        elif line == "end":
            del groups[-1:]
        else:
            for shape in SHAPE.finditer(line):
                names[shape[1]] = (shape[2] or shape[3]) + (f" ({groups[-1]})" if groups else "")
            items += _chain(SHAPE.sub(r"\1", line), names)
    return items


def _chain(line: str, names: dict[str, str]) -> list[tuple[str, str]]:
    """Return an item for each arrow of a line such as "A --> B -- yes --> C & D"."""
    ends = []
    for text in ARROW.split(line)[:: ARROW.groups + 1]:
        if not re.fullmatch(r"\w+( & \w+)*", text):
            raise UnknownSyntax(line)
        ends.append(" and ".join(names.get(each, each) for each in text.split(" & ")))
    return [
        _item(f"{source} {'↔' if arrow[1] else '→'} {target}", arrow[2] or arrow[3])
        for source, arrow, target in zip(ends, ARROW.finditer(line), ends[1:], strict=False)
    ]
