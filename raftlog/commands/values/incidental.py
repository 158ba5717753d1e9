"""Finds the data that Django or another library has attached to an exception, which the log must not store.

A model instance has the plain text of its encrypted fields, and a call that fails has not asked to store it. What the
project itself puts on an exception is stored (rule: secrets).
"""

import json
import sysconfig
import traceback
from typing import Any, Final

from django.core.exceptions import ValidationError
from django.db import models

from raftlog.apply.failures import message_of
from raftlog.commands.values import named

_LIBRARY_PATHS: Final = (f"{sysconfig.get_path('stdlib')}/", "/site-packages/", "/dist-packages/")
# The parameters in which Django's validators put the value. In `show_value`, some put its length instead.
_VALIDATED: Final = ("value", "show_value")


def is_raised_by_library(error: BaseException, package: str) -> bool:
    """Return whether installed code has raised `error`.

    The command's own `package` may be installed too, and is exempt.
    """
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not frames:
        return False
    raiser = frames[-1].f_globals.get("__name__", "").partition(".")[0]
    is_installed = raiser == "django" or any(path in frames[-1].f_code.co_filename for path in _LIBRARY_PATHS)
    return is_installed and raiser != package


def message_to_store(error: BaseException) -> str:
    """Return str(error), but without the repr() of the instances that have prevented a deletion."""
    if isinstance(error, models.ProtectedError | models.RestrictedError) and error.args:
        return str(error.args[0])
    return message_of(error)


def arguments_to_store(error: BaseException, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the exception's arguments, with the input of a Unicode error masked.

    Such an error has the codec's whole input, of which the message needs only the invalid part and its position.
    """
    if not isinstance(error, UnicodeDecodeError | UnicodeEncodeError):
        return arguments
    filler: Any = "?" if isinstance(error.object, str) else b"?"
    masked = filler * error.start + error.object[error.start : error.end]
    return error.encoding, masked, error.start, error.end, error.reason


def attributes_to_store(error: BaseException) -> dict[str, Any]:
    """Return the exception's attributes, without the whole input that a JSON parser's error holds."""
    attributes = named.attributes_of(error)
    return attributes | {"doc": ""} if isinstance(error, json.JSONDecodeError) else attributes


def parameters_to_store(error: ValidationError, package: str) -> dict[str, Any]:
    """Return the `params` of a single error, without the instance or the value that was being validated."""
    params = dict(error.params) if isinstance(error.params, dict) else {}
    # Django returns the error of a uniqueness check instead of raising it, so that one has no traceback.
    if "model_name" in params and isinstance(params.get("model"), models.Model):
        del params["model"]
    if is_raised_by_library(error, package) and "value" in params:
        value = params["value"]
        for name in _VALIDATED:
            if name in params and params[name] is value and not _quotes(name, error, params):
                del params[name]
    return params


def _quotes(name: str, error: ValidationError, params: dict[str, Any]) -> bool:
    try:
        error.message % {other: value for other, value in params.items() if other != name}
    except KeyError:
        return True
    return False
