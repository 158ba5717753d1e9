"""Compares a permutation on the cluster with the same one on the control."""

import re


def shown(step):
    if step.get("error"):
        error = step["error"]
        return f"{error['state']} {error['class']}: {error['text'].splitlines()[0][:150]}"
    return (
        "; ".join(str(each["count"] if each["rows"] is None else each["rows"]) for each in step["results"])[:250]
        or "ok"
    )


def facts(played):
    """{(where, kind): (what is compared, how it is shown)}"""
    found, steps = {}, played["steps"]
    for part in ("setup", "teardown"):
        error = played.get(part)
        found[part, "error"] = error and error["state"], shown({"error": error, "results": []})
    for number, step in enumerate(steps):
        where, ended = f"{number}:{step['name']}", step["ended"]
        if ended is None or not step["loose"]:
            found[where, "wait"] = (
                ended,
                "never ends"
                if ended is None
                else "at once"
                if ended == number
                else f"ends after {steps[ended]['name']}",
            )
        if ended is not None:
            found[where, "error"] = step["error"] and (step["error"]["state"] or step["error"]["class"]), shown(step)
        if ended is not None and not step["error"]:
            arrange = list if re.search(r"\border\s+by\b", step["sql"], re.I) else sorted
            found[where, "rows"] = (
                [(each["count"], arrange(each["rows"] or [])) for each in step["results"]],
                shown(step),
            )
    found["end", "notifications"] = played.get("notifications"), str(played.get("notifications"))[:250]
    found["end", "relations"] = (names := sorted(played.get("tables", ()))), " ".join(names)
    found.update({(name, "table"): (rows, str(rows)[:250]) for name, rows in played.get("tables", {}).items()})
    return found


def differences(control, played, unstable=()):
    ours = facts(played)
    return [
        {"at": key[0], "kind": key[1], "stock": text, "raftlog": ours[key][1]}
        for key, (value, text) in facts(control).items()
        if key in ours and ours[key][0] != value and key not in unstable
    ]


def judge(spec, order, stock, cluster, may_repeat):
    control = stock.play(spec, order)
    if control.get("setup") or any(step["ended"] is None for step in control["steps"]):
        return {"outcome": "no control", "stock": control, "differences": []}
    played = cluster.play(spec, order, control)
    found = {"outcome": "agrees", "stock": control, "raftlog": played, "differences": differences(control, played)}
    unstable = set()
    if any(each["kind"] in ("rows", "table") for each in found["differences"]):
        unstable = {(each["at"], each["kind"]) for each in differences(control, stock.play(spec, order))}
        found["differences"] = differences(control, played, unstable)
    if found["differences"]:
        errors = [played.get("setup"), *(step.get("error") for step in played["steps"]), played["teardown"]]
        if any(step["ended"] is None for step in played["steps"]):
            found["outcome"] = "hangs"
        elif any(error and error["class"] == "NotReplicable" for error in errors):
            found["outcome"] = "refused"
        else:
            found["outcome"] = "differs"
            if may_repeat:
                found["settled"] = differences(control, cluster.play(spec, order, control, is_settled=True), unstable)
                found["outcome"] = "differs" if found["settled"] else "stale"
    return found
