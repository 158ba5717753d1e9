"""Mistakes in the settings."""

from dataclasses import dataclass

from django.core.exceptions import ImproperlyConfigured


@dataclass(frozen=True, slots=True)
class SettingsProblem:
    """One mistake in the settings: what is wrong, under which key, and what to do."""

    code: str  # "E002": the id of the system check, without "raftlog."
    key: str  # "HEARTBEAT_INTERVAL"; "" for the dictionary itself
    message: str
    hint: str

    def __str__(self) -> str:
        return f"{self.message} {self.hint}"


class SettingsError(ImproperlyConfigured):
    """RAFTLOG cannot be used as it is. `problems` holds every mistake, each with its fix."""

    def __init__(self, problems: list[SettingsProblem]) -> None:
        self.problems = problems
        super().__init__("\n".join(f"(raftlog.{problem.code}) {problem}" for problem in problems))
