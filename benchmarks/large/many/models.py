"""The models, each with three foreign keys."""

import os
from typing import Any, Final

from django.db import models


def _model(number: int) -> Any:
    keys: dict[str, Any] = {
        f"parent{each}": models.ForeignKey(f"Model{number // each}", models.DO_NOTHING, null=True, related_name="+")
        for each in (2, 3, 5)
    }
    return type(f"Model{number}", (models.Model,), {"__module__": __name__, "text": models.TextField(), **keys})


MODELS: Final = [_model(number) for number in range(int(os.environ["LARGE_MODELS"]))]
