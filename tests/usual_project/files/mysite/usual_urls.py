from django.conf import settings
from django.urls import path
from mysite.urls import urlpatterns
from wallet.api import api

urlpatterns = [*urlpatterns, path("api/", api.urls)]

if settings.DEBUG:
    from debug_toolbar.toolbar import debug_toolbar_urls

    urlpatterns += debug_toolbar_urls()
