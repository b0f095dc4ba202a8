import os
from pathlib import Path

SECRET_KEY = os.environ.get("SECRET_KEY", "only for trials")
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "uploads.views"
MIDDLEWARE = ["django.middleware.csrf.CsrfViewMiddleware"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "uploads"}}

INSTALLED_APPS = ["uploads", "holdfast.integrations.django", "holdfast.integrations.django.tables"]
HOLDFAST = {"SETUP": Path(__file__).parent.parent / "bus.toml"}
