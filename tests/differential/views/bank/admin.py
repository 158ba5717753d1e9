from django.contrib import admin
from django.db import transaction

from raftlog.contrib.locks import lock
from tests.differential.views.bank.commands import open_account
from tests.differential.views.bank.models import Account


@admin.register(Account)
class AccountAdmin(admin.ModelAdmin):
    actions = ("credit", "credit_and_fail", "credit_in_block", "credit_under_lock", "open_another")
    actions += ("preview_credit", "credit_in_package", "credit_in_decorated_package")

    def credit(self, request, queryset):
        for account in queryset:
            account.balance += 1
            account.save()

    def credit_and_fail(self, request, queryset):
        self.credit(request, queryset)
        raise ZeroDivisionError

    def credit_in_block(self, request, queryset):
        with transaction.atomic():
            self.credit(request, queryset)

    def preview_credit(self, request, queryset):
        savepoint = transaction.savepoint_create()
        self.credit(request, queryset)
        transaction.savepoint_rollback(savepoint)

    def credit_in_package(self, request, queryset):
        with transaction.atomic(using="replicated", savepoint=False):
            self.credit(request, queryset)
        raise ZeroDivisionError

    @transaction.atomic(using="replicated", savepoint=False)
    def credit_in_decorated_package(self, request, queryset):
        self.credit(request, queryset)

    def credit_under_lock(self, request, queryset):
        with lock("credit", timeout=0) as lease:
            self.credit(request, queryset)
        transaction.on_commit(lease.check, using="replicated")

    def open_another(self, request, queryset):
        open_account.propose(99)
