"""Writes migrations: from the state of the models, the next operations.

For the differential test, `python -m tests.differential`.
"""

from collections.abc import Callable
from typing import Final

from django.core.exceptions import FieldDoesNotExist
from django.db.migrations.exceptions import InvalidBasesError
from django.db.migrations.state import ModelState, ProjectState

from tests.differential import field_operations, model_operations, raw_operations
from tests.differential.steps import APP, NAMES, Step
from tests.differential.writer import Writer

# The weight of each operation in the random choice.
OPERATIONS: Final[dict[Callable[[Writer, ProjectState, ModelState], str], int]] = {
    field_operations.add_field: 8,
    field_operations.add_relation: 3,
    field_operations.add_generated: 1,
    field_operations.alter_field: 6,
    field_operations.alter_key: 1,
    field_operations.rename_field: 2,
    field_operations.remove_field: 2,
    field_operations.add_index: 3,
    field_operations.change_index: 2,
    field_operations.add_constraint: 3,
    field_operations.remove_constraint: 2,
    model_operations.rename_model: 2,
    model_operations.delete_model: 1,
    model_operations.alter_table: 2,
    model_operations.comment_table: 1,
    model_operations.unique_together: 1,
    model_operations.order_with_respect_to: 1,
    model_operations.alter_options: 1,
    model_operations.alter_managers: 1,
    model_operations.separate: 2,
    raw_operations.run_sql: 10,
    raw_operations.run_python: 6,
}
MAX_MODELS: Final = 5


def migration(writer: Writer, state: ProjectState) -> Step:
    """Up to four operations; each sees the state that those before it leave."""
    operations = []
    for _ in range(writer.rng.randrange(1, 5)):
        if text := _operation(writer, state):
            after = state.clone()
            try:
                eval(text, NAMES).state_forwards(APP, after)
            except FieldDoesNotExist, InvalidBasesError:
                continue  # Django cannot rename what a model is ordered by, nor what another inherits from
            state = after
            operations.append(Step("operation", text))
    is_whole = writer.happens(0.9) and not any("Concurrently" in step.text for step in operations)
    return Step("migrate", "" if is_whole else "atomic=False,", tuple(operations))


def _operation(writer: Writer, state: ProjectState) -> str:
    made = [model for model in state.models.values() if model.app_label == APP]
    if len(made) < 2 or (len(made) < MAX_MODELS and writer.happens(0.15)):
        return model_operations.create_model(writer, state)
    (write,) = writer.rng.choices(list(OPERATIONS), list(OPERATIONS.values()))
    return write(writer, state, writer.pick(made))
