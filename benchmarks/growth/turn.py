"""Runs the workload that the first argument names, with the JSON array in the second, and prints its result."""

import asyncio
import inspect
import json
import os
import sys

import django

if __name__ == "__main__":
    django.setup()
    from benchmarks.growth import workloads

    result = getattr(workloads, sys.argv[1])(*json.loads(sys.argv[2]))
    if inspect.iscoroutine(result):
        result = asyncio.new_event_loop().run_until_complete(result)
    print(json.dumps(result), flush=True)
    os._exit(0)  # an orderly exit would wait for the tasks that have not finished
