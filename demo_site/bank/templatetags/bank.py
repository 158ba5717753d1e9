"""The filter `euros`."""

from django import template

from demo_site.bank.money import euros

register = template.Library()
register.filter(euros)
