"""The demo's settings with a policy that allows only scripts and styles with a nonce, and on PostgreSQL if asked."""

import json
import os

from django.utils.csp import CSP

from demo_site.settings import *  # noqa: F403
from demo_site.settings import DATABASES, MIDDLEWARE, TEMPLATES

SECURE_CSP = {"script-src": [CSP.NONCE], "style-src": [CSP.NONCE]}
MIDDLEWARE = ["django.middleware.csp.ContentSecurityPolicyMiddleware", *MIDDLEWARE]
TEMPLATES[0]["OPTIONS"]["context_processors"].append("django.template.context_processors.csp")
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
if "TEST_POSTGRESQL" in os.environ:
    DATABASES["default"] = json.loads(os.environ["TEST_POSTGRESQL"])
