#!/usr/bin/env bash
# gunicorn 27.0.1 with Django 5.2.7: every HEAD request to an ordinary view logs a warning.
#
# HEAD is the usual method for a load balancer's health check. Django returns the body of a GET and leaves it to the
# server to drop, and gunicorn reports that as a fault of the application. A check every second therefore writes 86,400
# warnings a day, while the same check with GET writes none.
#
# Seen: "GET: 0 warnings" and "HEAD: 5 warnings", each "WSGI app sent body bytes on a no-body response" (Python 3.11).
set -euo pipefail
folder=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; wait; rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv tools
tools/bin/pip install --quiet --disable-pip-version-check gunicorn==27.0.1 django==5.2.7

cat > shop.py <<'PYTHON'
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="unused")
urlpatterns = [path("", lambda request: HttpResponse("Welcome"))]
application = get_wsgi_application()
PYTHON
tools/bin/gunicorn --bind unix:web.sock --no-control-socket shop:application 2> gunicorn.log &
server=$!

ask() { curl --silent --fail --output /dev/null --unix-socket web.sock "$@" http://shop/; }
for _ in $(seq 300); do ask && break; sleep 0.1; done
for method in --get --head; do
    for _ in 1 2 3 4 5; do ask "$method"; done
    ask  # there is one worker, so it has now logged the requests above
    name=${method#--}
    echo "${name^^}: $(grep -c 'sent body bytes on a no-body response' gunicorn.log || true) warnings" | tee -a seen.txt
done
[ "$(cat seen.txt)" = $'GET: 0 warnings\nHEAD: 5 warnings' ]
