from django import forms
from django.db import transaction
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path

from holdfast import DeadLetterFilter
from holdfast.integrations.django import bus

from .models import Upload


class UploadForm(forms.Form):
    customer = forms.CharField(max_length=100)
    file = forms.FileField()


def create(request):
    form = UploadForm(request.POST or None, request.FILES or None)
    if not form.is_valid():
        return render(request, "upload.html", {"form": form})
    upload = Upload(customer=form.cleaned_data["customer"], content=form.cleaned_data["file"].read())
    upload.advance("received")
    return redirect(progress, upload.pk)


def progress(request, pk):
    if request.method == "POST":  # The user has pressed Retry.
        with transaction.atomic():
            if Upload.objects.filter(pk=pk, failed=True).update(failed=False):
                bus.redrive_dead_letters("uploads.dead", DeadLetterFilter(key=str(pk)), force=True)
        return redirect(progress, pk)
    return render(request, "upload.html", {"upload": get_object_or_404(Upload, pk=pk)})


urlpatterns = [path("", create), path("<int:pk>", progress)]
