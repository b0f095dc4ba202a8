from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    dependencies = []

    operations = [
        migrations.CreateModel(
            name="Charge",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("customer", models.TextField()),
                ("cents", models.IntegerField()),
            ],
        ),
        migrations.CreateModel(
            name="Upload",
            fields=[
                (
                    "id",
                    models.BigAutoField(
                        auto_created=True, primary_key=True, serialize=False, verbose_name="ID"
                    ),
                ),
                ("customer", models.TextField()),
                ("content", models.BinaryField()),
                ("words", models.IntegerField(default=0)),
                ("translation", models.TextField(default="")),
                ("status", models.TextField()),
                ("failed", models.BooleanField(default=False)),
                ("changed", models.DateTimeField(auto_now=True)),
            ],
        ),
    ]
