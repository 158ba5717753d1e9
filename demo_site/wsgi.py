"""The WSGI application, for servers such as Gunicorn. They propose writes through the host's `manage.py raft run`."""

import os

from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "demo_site.settings")

application = get_wsgi_application()
