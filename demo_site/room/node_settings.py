"""The demo site's settings, for the nodes of `manage.py demo --serve`."""

import json
import os

from django.utils.csp import CSP

from demo_site.room.context import PAGE_VARIABLE, SITES_VARIABLE
from demo_site.settings import *  # noqa: F403
from demo_site.settings import MIDDLEWARE, TEMPLATES

ASGI_APPLICATION = "demo_site.room.node_asgi.application"
TEMPLATES[0]["OPTIONS"]["context_processors"].append("demo_site.room.context.demo")
NODE_SITES = json.loads(os.environ[SITES_VARIABLE])
DEMO_PAGE = os.environ[PAGE_VARIABLE]

MIDDLEWARE.append("django.middleware.csp.ContentSecurityPolicyMiddleware")
SECURE_CSP = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}
