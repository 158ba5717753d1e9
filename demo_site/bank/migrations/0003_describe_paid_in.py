from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("bank", "0002_payments_and_notes"),
    ]

    operations = [
        migrations.AlterField(
            model_name="account",
            name="paid_in",
            field=models.BigIntegerField(help_text="cents: the opening balance and all later deposits"),
        ),
    ]
