"""The directory of sitecustomize.py. A test that makes a PYTHONPATH of its own adds STARTUP to it."""

from pathlib import Path

STARTUP = Path(__file__).parent
