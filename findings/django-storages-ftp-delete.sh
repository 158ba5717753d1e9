#!/usr/bin/env bash
# django-storages 1.14.6: with allow_overwrite=True, FTPStorage.delete() deletes nothing and reports no error.
#
# The option is meant to let save() replace a file. It does so by making exists() always return False, and delete() returns
# early for a file that does not exist. A program that removes its old files therefore keeps all of them.
#
# Seen, as the option's value and the files that remain after delete(): "False []", "True ['report.txt']" (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check django==5.2.20 django-storages==1.14.6 pyftpdlib==2.2.0
mkdir served

answers=$(tools/bin/python - <<'PYTHON'
import logging
import os
import threading

from django.conf import settings
from django.core.files.base import ContentFile
from pyftpdlib.handlers import FTPHandler
from pyftpdlib.servers import FTPServer
from storages.backends.ftp import FTPStorage

settings.configure()
logging.basicConfig(level=logging.ERROR)
FTPHandler.authorizer.add_user("ann", "example", os.path.abspath("served"), perm="elrdmw")
server = FTPServer(("127.0.0.1", 0), FTPHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()
for allow_overwrite in (False, True):
    storage = FTPStorage(location=f"ftp://ann:example@127.0.0.1:{server.address[1]}/", allow_overwrite=allow_overwrite)
    storage.delete(storage.save("files/report.txt", ContentFile(b"text")))
    print(allow_overwrite, storage.listdir("files")[1])
PYTHON
)
echo "$answers"
[ "$answers" = $'False []\nTrue [\'report.txt\']' ]
