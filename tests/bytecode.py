"""A pytest plugin that makes Python cache what it compiles, even where PYTHONDONTWRITEBYTECODE is set.

Otherwise each worker, and each of hundreds of processes that tests start, would compile all modules again.
pyproject.toml loads it before the other plugins, which import Django.
"""

import os
import sys

os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False
