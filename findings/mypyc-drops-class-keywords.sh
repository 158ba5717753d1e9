#!/usr/bin/env bash
# mypyc 2.5.0: a compiled class loses the keywords of its class statement, so a msgspec.Struct changes its wire format.
#
# The same module is run twice, as Python and compiled. It has `class Point(msgspec.Struct, frozen=True, array_like=True)`.
# Interpreted, a Point is encoded as an array and refuses a change. Compiled, it is encoded as an object and accepts the
# change. Nothing warns of it, neither at build time nor at run time.
#
# Seen: 'interpreted [1,2] frozen', 'compiled {"x":1,"y":2} changed' (msgspec 0.23.0, Python 3.11, Linux).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check mypy==2.5.0 msgspec==0.23.0 setuptools==80.9.0

cat > points.py <<'PYTHON'
import msgspec


class Point(msgspec.Struct, frozen=True, array_like=True):
    x: int
    y: int
PYTHON
cat > ask.py <<'PYTHON'
import msgspec
from points import Point

point = Point(1, 2)
encoded = msgspec.json.encode(point).decode()
try:
    point.x = 3
except AttributeError:
    print(encoded, "frozen")
else:
    print(encoded, "changed")
PYTHON
interpreted=$(tools/bin/python ask.py)
tools/bin/mypyc points.py > build.log 2>&1 || { cat build.log; exit 1; }
compiled=$(tools/bin/python ask.py)
echo "interpreted $interpreted"
echo "compiled $compiled"
if grep -E '^points\.py:' build.log; then exit 1; fi  # a warning about the class
[ "$interpreted" = '[1,2] frozen' ] && [ "$compiled" = '{"x":1,"y":2} changed' ]
