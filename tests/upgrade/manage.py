"""The project's manage.py. `python -m django` would import raftlog from the current directory on every host."""

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line()
