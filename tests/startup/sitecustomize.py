"""Python runs this file at the start of each process of the tests, because tests/conftest.py puts it on PYTHONPATH.

A short `manage.py` spends a fifth of its time on garbage: it searches the modules that it loads, and frees them at
its end. The package leaves the collector to the project. tests/processes/test_release.py runs without this file.
"""

import atexit
import gc

gc.set_threshold(5_000)  # so Django loads without a full collection
atexit.register(gc.freeze)  # registered first, so it runs after all other exit functions
