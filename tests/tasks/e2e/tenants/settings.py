"""Configures a project with django-tenants. The app ``ledger`` has its tables in each tenant's schema."""

SHARED_APPS = [
    "django_tenants",
    "django.contrib.contenttypes",
    "tenants",
    "holdfast.integrations.django",
    "holdfast.integrations.django.tables",
]
TENANT_APPS = ["ledger"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS
DATABASES = {"default": {"ENGINE": "django_tenants.postgresql_backend", "NAME": "postgres"}}
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TENANT_MODEL, TENANT_DOMAIN_MODEL = "tenants.Customer", "tenants.Domain"
HOLDFAST = {"HANDLERS": []}
