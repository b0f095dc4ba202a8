from datetime import timedelta

from django.db import transaction
from django.utils import timezone

from holdfast import Retry
from holdfast.integrations.django import subscriber

from . import translator
from .models import Charge, Upload

STEP = {"ordering": "key", "retry": Retry(attempts=7), "dead_letter": "uploads.dead", "timeout": 300}
SHARED_API = {"concurrency": 4, "fair_by": "customer", "rate_limit": "120/m"}


@subscriber("uploads.received", group="mysite.count", once=True, **STEP)
def count(pk: int):
    upload = Upload.objects.get(pk=pk)
    upload.words = len(upload.content.split())
    upload.advance("counted")


@subscriber("uploads.counted", group="mysite.translate", **STEP, **SHARED_API)
def translate(pk: int):
    text = translator.translate(Upload.objects.get(pk=pk).content.decode(errors="replace"))
    with transaction.atomic():
        if upload := Upload.objects.select_for_update().filter(pk=pk, status="counted").first():
            upload.translation = text
            upload.advance("translated")


@subscriber("uploads.translated", group="mysite.bill", once=True, **STEP)
def bill(pk: int):
    upload = Upload.objects.get(pk=pk)
    Charge.objects.create(customer=upload.customer, cents=upload.words)
    upload.advance("done")


@subscriber("uploads.dead", group="mysite.mark-failed")
def mark_failed(pk: int):
    Upload.objects.filter(pk=pk).exclude(status="done").update(failed=True)


@subscriber("uploads.nightly", group="mysite.clean-up")
def clean_up(days: int):
    Upload.objects.filter(status="done", changed__lt=timezone.now() - timedelta(days=days)).delete()
