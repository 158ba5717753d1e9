from django.contrib import admin
from django.http import HttpResponse
from django.urls import path


def call(request):
    """Run the function that the test client has put into the request."""
    request.META["function"]()
    return HttpResponse()


urlpatterns = [path("admin/", admin.site.urls), path("call/", call)]
