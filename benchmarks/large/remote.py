"""The benchmark's side of an application process (client.py)."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any


class CallFailed(Exception):
    """The application has raised an error."""


class Client:
    """Leaving its `with` block ends the process."""

    def __init__(
        self, environment: dict[str, str], directory: Path | None = None, module: str = "benchmarks.large.client"
    ) -> None:
        command = [sys.executable, "-m", module]
        pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process: Any = subprocess.Popen(command, env=environment, cwd=directory, **pipes)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.process.kill()
        self.process.communicate()

    def call(self, *arguments: Any) -> Any:
        """Call a method of client.Application. Raises CallFailed."""
        self.process.stdin.write(json.dumps(arguments).encode() + b"\n")
        self.process.stdin.flush()
        result, error = json.loads(self.process.stdout.readline() or '[null, "the application has ended"]')
        if error:
            raise CallFailed(error)
        return result
