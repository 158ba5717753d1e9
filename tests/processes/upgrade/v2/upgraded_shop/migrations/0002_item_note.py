"""The new code's migration. test_upgrade.py applies it while hosts with the old code continue writing."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("upgraded_shop", "0001_initial")]
    operations = [
        migrations.AddField("item", "note", models.CharField(max_length=60, default="", db_default="")),
    ]
