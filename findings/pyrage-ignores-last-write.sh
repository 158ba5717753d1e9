#!/usr/bin/env bash
# pyrage 1.4.0: encrypt_io() returns normally although a small output could not be written.
#
# If the writer raises an exception, for example because its disk is full, encrypt_io() reports that for a large input. For
# a small one, it discards the exception, so the caller takes an empty file for the encrypted copy. To notice the failure,
# wrap the writer and remember its exception.
#
# Seen, writing to /dev/full without buffering: "100 returned", "1000000 raised" (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check pyrage==1.4.0

answers=$(tools/bin/python - <<'PYTHON'
import io

import pyrage

recipient = pyrage.x25519.Identity.generate().to_public()
for size in (100, 1_000_000):
    with open("/dev/full", "wb", buffering=0) as full_disk:
        try:
            pyrage.encrypt_io(io.BytesIO(bytes(size)), full_disk, [recipient])
        except (OSError, pyrage.EncryptError):
            print(size, "raised")
        else:
            print(size, "returned")
PYTHON
)
echo "$answers"
[ "$answers" = $'100 returned\n1000000 raised' ]
