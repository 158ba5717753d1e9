import secrets

from raftlog import command
from tests.upgrade.project.models import Note


@command
def add_note(text: str) -> int:
    return Note.objects.create(text=text).pk


@command(raises=(ValueError,))
def reject_note(text: str) -> None:
    Note.objects.create(text=text)
    raise ValueError(text)


@command(raises=[ValueError])
def sign_up(name: str, password: str) -> dict:
    if not name:
        raise ValueError(f"{password} needs a name")
    return {"api_key": f"sk-{name}-{secrets.token_hex()}"}


@command(cron="0 0 29 2 *")
def leap_day() -> None:
    Note.objects.create(text="leap day")
