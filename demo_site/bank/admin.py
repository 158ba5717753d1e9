"""The bank in Django's admin. Changes made here are replicated like any other write."""

from typing import Any

from django import forms
from django.contrib import admin, messages
from django.contrib.admin.helpers import ActionForm
from django.db.models import F, QuerySet
from django.http import HttpRequest

from demo_site.bank.forms import IdempotencyKeyField, NameField
from demo_site.bank.models import Account, Note, Transfer
from demo_site.bank.money import euros
from raftlog import idempotent
from raftlog.admin.mixins import LogLinkMixin
from raftlog.exceptions import IdempotencyKeyReused

BONUS = 100  # cents
SHOWN_NOTES = 20


class NewestNotesFormSet(forms.BaseInlineFormSet):
    """Has forms for only the newest notes, because Django refuses a request with more than 1,000 fields."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if self.is_bound:  # more notes may have arrived since the page was shown
            sent = (self.data.get(f"{self.add_prefix(i)}-id", "") for i in range(SHOWN_NOTES))
            shown = [int(pk) for pk in sent if pk.isdecimal()]
        else:
            shown = list(self.queryset.order_by("-pk").values_list("pk", flat=True)[:SHOWN_NOTES])
        self.queryset = self.queryset.filter(pk__in=shown)


class NoteInline(admin.TabularInline):
    model = Note
    formset = NewestNotesFormSet
    verbose_name_plural = f"Notes (the newest {SHOWN_NOTES})"
    extra = 1


class KeyedActionForm(ActionForm):
    key = IdempotencyKeyField()


@admin.action(description="Pay a bonus of one euro into the selected accounts")
def pay_bonus(modeladmin: admin.ModelAdmin, request: HttpRequest, queryset: QuerySet[Account]) -> None:
    """Pay a bonus into the selected accounts.

    This is plain ORM code, which the key in the action form makes safe to repeat.
    """
    selected = sorted(queryset.values_list("pk", flat=True))
    try:
        with idempotent(request.POST["key"], scope=f"user {request.user.pk}", request_fingerprint=selected) as once:
            if not once.is_repeat:
                once.result = queryset.update(balance=F("balance") + BONUS, paid_in=F("paid_in") + BONUS)
    except IdempotencyKeyReused:
        text = "No bonus was paid, because that page had already paid one into other accounts. Select them again."
        modeladmin.message_user(request, text, messages.ERROR)
    else:
        accounts = "1 account" if once.result == 1 else f"each of {once.result:,} accounts"
        modeladmin.message_user(request, f"Paid a bonus of €{euros(BONUS)} into {accounts}.", messages.SUCCESS)


class AccountForm(forms.ModelForm):
    class Meta:
        field_classes = {"name": NameField}

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        if self.instance.pk is not None and "name" in self.fields:
            self.fields["name"].disabled = True  # the commands find an account by its name


def with_cents(shown, stored):
    """Return fieldsets that also have the stored amounts, because the Log shows only the fields of a model's admin."""
    return [(None, {"fields": shown}), ("As stored, in cents", {"fields": stored, "classes": ["collapse"]})]


@admin.register(Account)
class AccountAdmin(LogLinkMixin, admin.ModelAdmin):
    """The admin of accounts, which can neither edit a balance nor delete an account.

    Either would create or lose money, which the demo reports as a failure.
    """

    form = AccountForm
    list_display = ["name", "balance_in_euros", "deposits_in_euros"]
    fieldsets = with_cents(list_display, ["balance", "paid_in"])
    readonly_fields = ["balance_in_euros", "deposits_in_euros", "balance", "paid_in"]
    search_fields = ["name"]
    inlines = [NoteInline]
    actions = [pay_bonus]
    action_form = KeyedActionForm

    class Media:
        css = {"all": ["bank/admin.css"]}
        js = ["bank/busy.js"]

    @admin.display(description="Balance (euros)", ordering="balance")
    def balance_in_euros(self, account):
        return euros(account.balance or 0)

    @admin.display(description="Deposits (euros)", ordering="paid_in")
    def deposits_in_euros(self, account):
        return euros(account.paid_in or 0)

    def save_model(self, request, obj, form, change):
        if not change:  # only the notes of an existing account can change
            obj.balance = obj.paid_in = 0
            obj.save()

    def has_delete_permission(self, request, obj=None):
        return False


@admin.register(Transfer)
class TransferAdmin(LogLinkMixin, admin.ModelAdmin):
    """The admin of transfers, which is read-only because adding or editing a row would not move any money."""

    list_display = ["number", "reference", "source", "target", "amount_in_euros", "made_at"]
    fieldsets = with_cents(list_display, ["amount"])
    ordering = ["-number"]
    list_select_related = ["source", "target"]

    class Media:
        css = {"all": ["bank/admin.css"]}

    @admin.display(description="Amount (euros)", ordering="amount")
    def amount_in_euros(self, row):
        return euros(row.amount)

    def has_add_permission(self, request):
        return False

    def has_change_permission(self, request, obj=None):
        return False

    def has_delete_permission(self, request, obj=None):
        return False
