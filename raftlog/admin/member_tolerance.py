"""Words how many voters may fail. Like the status, it counts only those that are up."""

from collections.abc import Collection


def tolerance_of(voters: Collection[str], up: Collection[str]) -> str:
    down = sorted(set(voters) - set(up))
    spare = len(voters) - len(down) - (len(voters) // 2 + 1)
    if spare < 0:
        text = "Too few of the voters are up for a majority"
    elif len(voters) == 1:
        text = "1 voter, which must not fail"
    else:
        text = f"{len(voters)} voters, of which {spare or 'none'} may fail"
    return f"{text} (not up: {', '.join(down)})" if down else text
