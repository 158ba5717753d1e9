"""Words a described entry (operations/inspection/entries.py) in terms of the project's models and users."""

from collections.abc import Iterable
from functools import cache
from itertools import islice
from typing import Any, Final

from django.contrib.admin.utils import quote
from django.contrib.auth import get_user_model
from django.db.models import Model
from django.http import HttpRequest
from django.urls import NoReverseMatch, reverse
from django.utils.text import capfirst

from raftlog import parts
from raftlog.admin.log_reader import EXPECTED
from raftlog.admin.log_values import FieldDisplay, readable
from raftlog.admin.row_access import RowAccess
from raftlog.admin.stored_values import key_as_text, key_of
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.operations.inspection import entries
from raftlog.operations.inspection.entries import shorten, summary_of, time_of
from raftlog.utils.english import counted, english_text

OUTCOMES: Final = {
    entries.SUCCEEDED: "Succeeded",
    EXPECTED: "Expected exception",
    entries.FAILED: "Failed",
    entries.ROLLED_BACK: "Rolled back",
    entries.REJECTED: "Rejected",
    entries.PENDING: "Pending",
    entries.UNKNOWN: "Unknown",
}
# By the operation of a change.
VERBS: Final = {
    "insert": "added",
    "update": "changed",
    "add": "changed",
    "delete": "deleted",
}
MAX_CHANGES: Final = 200  # that an entry's page lists
MAX_LISTED_KEYS: Final = 3
MAX_SUMMARIZED_CHANGES: Final = 30  # more than fit in the 200 characters that the list shows of a sentence
MAX_LISTED_FIELDS: Final = 5  # of each row, in the list
MAX_LISTED_VALUE: Final = 60  # characters
DJANGO_BOOKKEEPING_TABLES: Final = frozenset(
    {"django_migrations", "django_content_type", "auth_permission", "django_session", "django_admin_log"}
)


def is_own_model(model: type[Model]) -> bool:
    """Return whether a model belongs to raftlog or to one of its optional parts."""
    return model._meta.app_label in ("raftlog", *(app.label for app in parts.installed_apps()))


def is_bookkeeping_table(table: str) -> bool:
    model = models_by_table().get(table)
    return table in DJANGO_BOOKKEEPING_TABLES or (model is not None and is_own_model(model))


def without_bookkeeping(item: dict[str, Any]) -> dict[str, Any]:
    """Return the item without its changes to bookkeeping tables, unless these are all that there is to tell."""
    changes = [each for each in item.get("changes", ()) if not is_bookkeeping_table(each.get("table", ""))]
    return item | {"changes": changes} if "command" in item or changes_sentence(changes) else item


def admin_url(request: HttpRequest, model: type[Model], key: str) -> str:
    """Return the URL of an object's page in this admin site, or "" if the model has none."""
    name = f"admin:{model._meta.app_label}_{model._meta.model_name}_change"
    try:
        return reverse(name, args=[quote(key)], current_app=getattr(request, "current_app", None))
    except NoReverseMatch:
        return ""


def changes_sentence(changes: Iterable[dict[str, Any]]) -> str:
    """Describe changes in a sentence, or return "" if no rows have changed.

    An example is "Changed accounts 1 and 2 and added transfer 17."
    """
    phrases = [f"{verb} {_objects(table, group)}" for (verb, table), group in _grouped(changes).items()]
    return f"{capfirst(_enumerated(phrases))}." if phrases else ""


def _enumerated(words: list[str]) -> str:
    """Join words as in "1, 2 and 3"."""
    return f"{', '.join(words[:-1])} and {words[-1]}" if len(words) > 1 else "".join(words)


def _grouped(changes: Iterable[dict[str, Any]]) -> dict[tuple[str, str], list[dict[str, Any]]]:
    """Return the changes of rows by their verb and their table."""
    verbs = {operation: VERBS.get(operation, VERBS["update"]) for operation in (*VERBS, "statement", "commit")}
    grouped: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for change in changes:
        if "table" in change and change["operation"] in verbs:
            grouped.setdefault((verbs[change["operation"]], change["table"]), []).append(change)
    return grouped


def listed_rows(item: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the changes whose keys or values the list shows, each once."""
    changes = item.get("changes", [])
    if item["kind"] == "schema":  # its sentence is summary_of()
        named = changes[:MAX_SUMMARIZED_CHANGES]
    else:
        named = [each for group in _grouped(changes).values() if len(group) <= MAX_LISTED_KEYS for each in group]
    return list({id(each): each for each in (*rows_with_values(item), *named)}.values())


def rows_with_values(item: dict[str, Any]) -> list[dict[str, Any]]:
    return list(islice((each for each in item.get("changes", ()) if each["operation"] in VERBS), MAX_LISTED_KEYS))


@cache  # a search asks for each entry
def names_of(model: type[Model]) -> tuple[str, str]:
    """Return a model's English name, in the singular and in the plural."""
    meta = model._meta
    if meta.auto_created:  # Django has translated the name of a many-to-many table when it created the model
        ends = "-".join(field.name for field in meta.local_concrete_fields if field.is_relation)
        return f"{ends} relationship", f"{ends} relationships"
    return english_text(meta.verbose_name), english_text(meta.verbose_name_plural)


def _objects(table: str, changes: list[dict[str, Any]]) -> str:
    if (model := models_by_table().get(table)) is not None:
        one, many = names_of(model)
    else:
        one, many = f"row of {table}", f"rows of {table}"
    if any(change["operation"] == "commit" for change in changes):  # the transaction's rows are in fragments
        return many
    count = sum(change.get("count", 1) for change in changes)
    keys: list[Any] = list(dict.fromkeys(map(key_of, changes))) if count <= MAX_LISTED_KEYS else [None]
    if None in keys:
        return counted(count, one, many)
    return f"{one if len(keys) == 1 else many} {_enumerated(keys)}"


def object_name(change: dict[str, Any]) -> str:
    """Return the name of a changed object, for example "Account 3"."""
    return str(capfirst(_objects(change["table"], [change])))


def listed_values(item: dict[str, Any], display: FieldDisplay) -> list[dict[str, Any]]:
    """Return the new values of the first rows. Each row has its object's name, unless it is the only one."""
    changes = rows_with_values(item)
    rows = []
    for change in changes:
        if values := display.new_values(change, MAX_LISTED_VALUE):
            name = object_name(change) if len(changes) > 1 else ""
            rows.append({"name": name, "values": values[:MAX_LISTED_FIELDS], "more": len(values[MAX_LISTED_FIELDS:])})
    return rows


def call_text(call: dict[str, Any]) -> str:
    """Return a call as text, for example "shop.buy(item_id=3)"."""
    given = readable(call["arguments"])
    arguments = "…" if given is None else ", ".join(f"{name}={shorten(value)}" for name, value in given.items())
    return f"{call['command']}({arguments})"


def ending_of(call: dict[str, Any]) -> str:
    """Return how a call ended, for example "returned 17" or "raised OutOfStock: 0 left"."""
    if "exception" in call:
        name = call["exception"].rpartition(".")[2]
        return f"raised {name}: {call['message']}" if call["message"] else f"raised {name}"
    return "" if call["result"] is None else f"returned {shorten(readable(call['result']))}"


def worded(item: dict[str, Any], names: dict[str, str]) -> dict[str, Any]:
    """Return the texts that the list and an entry's own page show of a call or an entry.

    `names` is the result of user_names().
    """
    is_call = "command" in item
    sentence = changes_sentence(item.get("changes", ())) if item["kind"] != "schema" else ""
    if item.get("repeat"):
        sentence = "Not run again, because its idempotency key had a result."
    elif item.get("will_retry"):
        sentence = "Postponed for another attempt."
    elif not (is_call or sentence):
        sentence = ": ".join(filter(None, [capfirst(item["kind"]), summary_of(item)]))
    user = item["actor"]["user"] if item.get("actor") else ""
    return {
        "index": item["index"],
        "call": item.get("call"),
        "time": time_of(item),
        "call_text": call_text(item) if is_call else "",
        "ending": ending_of(item) if is_call else "",
        "sentence": sentence,
        "user": user,
        "user_name": names.get(user, ""),
        "scheduled": item.get("scheduled", False),
        "outcome": item.get("outcome", ""),
        "outcome_name": OUTCOMES.get(item.get("outcome", ""), ""),
        "reason": item.get("reason", ""),
    }


def user_names(access: RowAccess, keys: Iterable[str]) -> dict[str, str]:
    """Return a name for each user's key: the username if the viewer may see the username, and otherwise "User 7"."""
    names = {key: f"User {key}" for key in keys if key}
    model = get_user_model()
    valid = [key for key in names if key_as_text(model, key) is not None]
    try:
        users = model._default_manager.filter(pk__in=valid)
        access.look_up(model._meta.concrete_model or model, (str(user.pk) for user in users))
        return names | {str(user.pk): str(user.get_username()) for user in users if shows_username(access, user)}
    except Exception:  # noqa: BLE001  (raftlog.actor() accepts any text as a key, and the model is the project's)
        return names


def shows_username(access: RowAccess, user: Any) -> bool:
    return access.shows(type(user), user.pk, user.USERNAME_FIELD)


def users_named(access: RowAccess, name: str) -> list[str]:
    """Return the keys of the users whose username the viewer may see and is `name` in any case, an exact one first."""
    model: Any = get_user_model()
    try:
        users = list(model._default_manager.filter(**{f"{model.USERNAME_FIELD}__iexact": name}).order_by("pk"))
        users.sort(key=lambda user: user.get_username() != name)
    except Exception:  # noqa: BLE001  (the name may not be a value of that field, and the model is the project's)
        return []
    return [str(user.pk) for user in users if shows_username(access, user)]


def users_of(items: Iterable[dict[str, Any]]) -> list[str]:
    return [item["actor"]["user"] for item in items if item.get("actor")]
