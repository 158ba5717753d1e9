"""A model and a command that writes it, for the tests of fresh reads."""

from django.db import models, transaction

from raftlog.commands.decorator import command


class Note(models.Model):
    text = models.CharField(max_length=20)

    class Meta:
        app_label = "tests_backends"
        db_table = "note"

    def __str__(self):
        return self.text


# The next add_note registers these functions to run after its commit.
HOOKS = []


@command
def add_note(*, text: str) -> int:
    while HOOKS:
        transaction.on_commit(HOOKS.pop())
    if text == "bad":
        raise ValueError(text)
    return Note.objects.create(text=text).pk
