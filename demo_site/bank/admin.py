"""The bank in Django's admin. Changes made here are replicated like any other write."""

from django.contrib import admin
from django.db.models import F

from demo_site.bank.models import Account, Note, Payment, Transfer
from raftlog.admin.mixins import LogLinkMixin

BONUS = 100  # cents


class NoteInline(admin.TabularInline):
    model = Note
    extra = 1


@admin.action(description="Pay a bonus of one euro into the selected accounts")
def pay_bonus(modeladmin, request, queryset):
    queryset.update(balance=F("balance") + BONUS, paid_in=F("paid_in") + BONUS)


@admin.register(Account)
class AccountAdmin(LogLinkMixin, admin.ModelAdmin):
    list_display = ["name", "balance", "paid_in"]
    search_fields = ["name"]
    inlines = [NoteInline]
    actions = [pay_bonus]


class ReadOnlyAdmin(LogLinkMixin, admin.ModelAdmin):
    """Read-only, because adding or editing a row would not move any money."""

    list_select_related = ["source", "target"]

    def has_add_permission(self, request):
        return False

    def has_change_permission(self, request, obj=None):
        return False

    def has_delete_permission(self, request, obj=None):
        return False


@admin.register(Transfer)
class TransferAdmin(ReadOnlyAdmin):
    list_display = ["number", "reference", "source", "target", "amount", "made_at"]


@admin.register(Payment)
class PaymentAdmin(ReadOnlyAdmin):
    list_display = ["reference", "source", "target", "amount", "made_at"]
