"""Runs code around each action of the admin, for which Django has no hook."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import wraps
from typing import Any

from django.contrib.admin import ModelAdmin

from raftlog.utils.upstream import require

require(ModelAdmin, "response_action")


def surround_actions(manager: Callable[[], AbstractContextManager[None]]) -> None:
    """Run each action of the admin inside the context manager. Call this once."""
    respond = ModelAdmin.response_action

    @wraps(respond)
    def respond_inside_manager(*args: Any, **kwargs: Any) -> Any:
        with manager():
            return respond(*args, **kwargs)

    ModelAdmin.response_action = respond_inside_manager  # type: ignore[method-assign]
