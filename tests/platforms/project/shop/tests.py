from django.contrib.auth.models import Group, User
from django.test import TestCase


class AdminTests(TestCase):
    def test_a_request_writes_to_the_default_database(self):
        self.client.force_login(User.objects.create_superuser("admin"))
        self.assertContains(self.client.get("/admin/"), "Groups")
        self.client.post("/admin/auth/group/add/", {"name": "staff"})
        assert Group.objects.get().name == "staff"
