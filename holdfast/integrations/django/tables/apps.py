"""Names the app, and with it the tables."""

from django.apps import AppConfig


class TablesConfig(AppConfig):
    name = "holdfast.integrations.django.tables"
    label = "holdfast"
