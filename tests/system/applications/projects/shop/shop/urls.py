"""A note is a row with an upload, and is listed only if it has both."""

from pathlib import Path

from django.conf import settings
from django.core.files.base import ContentFile
from django.http import HttpResponse
from django.urls import path

from .models import Note, Run
from .tasks import record_run


def add_note(request):
    number = request.GET["number"]
    Note.objects.create(number=number, upload=ContentFile(number, name=f"{number}.txt"))
    return HttpResponse(number)


def is_whole(note):
    upload = Path(note.upload.path)
    return upload.is_file() and upload.read_text() == note.number


def list_notes(request):
    return HttpResponse(" ".join(note.number for note in Note.objects.all() if is_whole(note)))


def enqueue(request, name):
    return HttpResponse(record_run.delay(name).id)


def list_runs(request, name):
    return HttpResponse(" ".join(run.version for run in Run.objects.filter(name=name).order_by("id")))


urlpatterns = [
    path("add", add_note),
    path("list", list_notes),
    path("enqueue/<name>", enqueue),
    path("runs/<name>", list_runs),
    path("version", lambda request: HttpResponse(settings.VERSION)),
]
