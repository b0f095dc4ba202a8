from django.db import models, transaction

from holdfast.integrations.django import publish


class Upload(models.Model):
    customer = models.TextField()
    content = models.BinaryField()
    words = models.IntegerField(default=0)
    translation = models.TextField(default="")
    status = models.TextField()
    failed = models.BooleanField(default=False)
    changed = models.DateTimeField(auto_now=True)

    @transaction.atomic
    def advance(self, status):
        """Save the upload, and publish the event for its next step."""
        self.status, self.failed = status, False
        self.save()
        publish(f"uploads.{status}", self.pk, key=str(self.pk), headers={"customer": self.customer})


class Charge(models.Model):
    customer = models.TextField()
    cents = models.IntegerField()
