"""Creates the table for gapless sequences. See ../models.py for the columns."""

from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Sequence",
            fields=[
                ("key", models.CharField(max_length=150, primary_key=True, serialize=False)),
                ("last", models.BigIntegerField(default=0)),
            ],
            options={
                "ordering": ["key"],
            },
        ),
    ]
