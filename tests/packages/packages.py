"""The packages, at the versions that are tried."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Package:
    """One distribution, and the settings of a project that uses it."""

    requirement: str  # for pip, with the version
    apps: Sequence[str]
    settings: Mapping[str, Any] = field(default_factory=dict)
    beside: Sequence[str] = ()  # further requirements for pip
    not_sqlite: str = ""  # the reason if SQLite is left out
    unsupported: str = ""  # a part that is known not to work, and that the run does not reach

    @property
    def name(self) -> str:
        return self.requirement.partition("==")[0].partition("[")[0]

    @property
    def project(self) -> Path:
        """A file with models that use the package, and a function use() that calls it. Some packages need no file."""
        return Path(__file__).parent / "projects" / f"{self.name.replace('-', '_')}.py"

    @property
    def version(self) -> str:
        return self.requirement.partition("==")[2]


PACKAGES = [
    Package(
        "django-allauth[mfa,socialaccount]==65.23.2",
        ["allauth", "allauth.account", "allauth.mfa", "allauth.socialaccount", "allauth.usersessions"],
        {"MIDDLEWARE": ["allauth.account.middleware.AccountMiddleware"]},
    ),
    Package("django-activity-stream==2.0.0", ["actstream"]),
    Package("django-admin-interface==0.32.0", ["admin_interface", "colorfield"]),
    Package("django-auditlog==3.4.3", ["auditlog"]),
    Package("django-axes==9.1.0", ["axes"]),
    Package("django-celery-beat==2.9.0", ["django_celery_beat"]),
    Package("django-celery-results==2.6.0", ["django_celery_results"]),
    Package(
        "django-cms==5.1.3",
        ["cms", "menus", "sekizai", "treebeard"],
        {"CMS_CONFIRM_VERSION4": True, "LANGUAGE_CODE": "en", "LANGUAGES": [["en", "English"], ["de", "German"]]},
    ),
    Package("django-constance==4.5.0", ["constance"], {"CONSTANCE_CONFIG": {"ANSWER": [42, "to all"]}}),
    Package("django-easy-audit==1.3.9", ["easyaudit"]),
    Package("django-filer==3.6.0", ["easy_thumbnails", "filer"]),
    Package("django-guardian==3.5.3", ["guardian"]),
    Package("django-mptt==0.23.1", ["mptt"]),
    Package("django-oauth-toolkit==3.4.2", ["oauth2_provider"]),
    Package("django-organizations==2.7.0", ["organizations"]),
    Package(
        "django-otp==1.8.1",
        [f"django_otp{plugin}" for plugin in ("", ".plugins.otp_email", ".plugins.otp_static", ".plugins.otp_totp")],
    ),
    Package("django-pghistory==3.9.2", ["pgtrigger", "pghistory"], not_sqlite="requires PostgreSQL"),
    Package("django-post-office==3.13.0", ["post_office"]),
    Package("django-q2==1.11.1", ["django_q"], {"Q_CLUSTER": {"orm": "default"}}),
    Package("django-reversion==6.5.2", ["reversion"]),
    Package("django-rest-knox==5.1.0", ["rest_framework", "knox"]),
    Package("django-silk==5.6.0", ["silk"]),
    Package("django-simple-history==3.13.0", ["simple_history"]),
    Package("django-taggit==7.0.0", ["taggit"]),
    Package("django-treebeard==7.0.3", ["treebeard"]),
    Package("django-waffle==5.0.0", ["waffle"]),
    Package("djangorestframework==3.18.3", ["rest_framework", "rest_framework.authtoken"]),
    Package("djangorestframework-simplejwt==5.5.1", ["rest_framework", "rest_framework_simplejwt.token_blacklist"]),
    Package("easy-thumbnails==2.10.1", ["easy_thumbnails"]),
    Package(
        "procrastinate[django]==3.10.0",
        ["procrastinate.contrib.django"],
        not_sqlite="requires PostgreSQL",
        unsupported="its workers cannot start",
    ),
    Package("social-auth-app-django==8.3.0", ["social_django"]),
    Package(
        "wagtail==8.1.1",
        [
            "wagtail.contrib.forms",
            "wagtail.contrib.redirects",
            "wagtail.contrib.search_promotions",
            "wagtail.embeds",
            "wagtail.sites",
            "wagtail.users",
            "wagtail.snippets",
            "wagtail.documents",
            "wagtail.images",
            "wagtail.search",
            "wagtail.admin",
            "wagtail",
            "modelsearch",
            "modelcluster",
            "taggit",
            "django_tasks",
        ],
        {"WAGTAIL_SITE_NAME": "tried", "WAGTAILADMIN_BASE_URL": "http://localhost"},
    ),
]
