"""The settings of a site with django-tenants."""

from base_settings import *  # test_command_middleware.py writes that module

INSTALLED_APPS = ["django_tenants", "customers", "raftlog.contrib.locks", *INSTALLED_APPS]
SHARED_APPS, TENANT_APPS = [app for app in INSTALLED_APPS if app != "shop"], ["shop"]
ORIGINAL_BACKEND = DATABASES["default"]["ENGINE"]
DATABASES["default"]["ENGINE"] = "django_tenants.postgresql_backend"
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Tenant", "customers.Domain"
