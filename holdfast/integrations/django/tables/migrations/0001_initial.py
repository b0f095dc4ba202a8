"""Creates the outbox and the inbox."""

from django.db import migrations, models

from holdfast.integrations.django.tables.models import MarkTime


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
            options={
                "default_permissions": (),
                "indexes": [
                    models.Index(
                        fields=["id"], condition=models.Q(failed=None), name="holdfast_outbox_id_idx"
                    )
                ],
            },
        ),
        migrations.CreateModel(
            name="Inbox",
            fields=[
                (
                    "pk",
                    models.CompositePrimaryKey(
                        "consumer", "topic", "part", "off", "append_us", serialize=False
                    ),
                ),
                ("consumer", models.TextField()),
                ("topic", models.TextField()),
                ("part", models.IntegerField()),
                ("off", models.BigIntegerField()),
                ("append_us", models.BigIntegerField()),
                ("at", MarkTime()),
            ],
            options={"default_permissions": ()},
        ),
    ]
