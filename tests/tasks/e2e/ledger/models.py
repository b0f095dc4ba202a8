from django.db import models


class Entry(models.Model):
    text = models.TextField()


class Invoice(models.Model):
    email = models.TextField()
    paid = models.BooleanField(default=False)
    changed = models.DateTimeField(auto_now=True)
