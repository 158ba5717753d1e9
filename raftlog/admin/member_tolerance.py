"""Words how many voters may fail. Like the status, it counts only those that are up."""

from collections.abc import Collection

from django.utils.translation import gettext as _


def tolerance_of(voters: Collection[str], up: Collection[str]) -> str:
    down = sorted(set(voters) - set(up))
    spare = len(voters) - len(down) - (len(voters) // 2 + 1)
    if spare < 0:
        text = _("Too few of the voters are up for a majority")
    elif len(voters) == 1:
        text = _("1 voter, which must not fail")
    else:
        text = _("%(voters)s voters, of which %(spare)s may fail") % {
            "voters": len(voters),
            "spare": spare or _("none"),
        }
    return _("%(text)s (not up: %(nodes)s)") % {"text": text, "nodes": ", ".join(down)} if down else text
