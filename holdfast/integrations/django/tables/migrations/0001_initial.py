"""Creates the outbox and the inbox."""

from django.db import migrations, models

from holdfast.integrations.django.tables.models import MarkTime

_OPTIONS = {"default_permissions": (), "required_db_features": ["supports_partial_indexes"]}
_UNFAILED = models.Index(fields=["id"], condition=models.Q(failed=None), name="holdfast_outbox_id_idx")
_MARK = models.CompositePrimaryKey("consumer", "topic", "part", "off", "append_us", serialize=False)


class Migration(migrations.Migration):
    initial = True
    operations = [
        migrations.CreateModel(
            name="Outbox",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("token", models.BinaryField()),
                ("topic", models.TextField()),
                ("rkey", models.BinaryField(null=True)),
                ("body", models.BinaryField()),
                ("headers", models.BinaryField()),
                ("created_us", models.BigIntegerField()),
                ("failed", models.TextField(null=True)),
            ],
            options={**_OPTIONS, "indexes": [_UNFAILED]},
        ),
        migrations.CreateModel(
            name="Inbox",
            fields=[
                ("pk", _MARK),
                ("consumer", models.TextField()),
                ("topic", models.TextField()),
                ("part", models.IntegerField()),
                ("off", models.BigIntegerField()),
                ("append_us", models.BigIntegerField()),
                ("at", MarkTime()),
            ],
            options=_OPTIONS,
        ),
    ]
