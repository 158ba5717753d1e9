"""The demo's URLs, and those that Grappelli's templates refer to."""

from django.urls import include, path

from demo_site import urls

urlpatterns = [path("grappelli/", include("grappelli.urls")), *urls.urlpatterns]
