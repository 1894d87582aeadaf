from django.db import models


class Note(models.Model):
    number = models.TextField()
    upload = models.FileField()


class Run(models.Model):
    """A migration, a scheduled job or a task of the worker has run."""

    name = models.TextField()
    version = models.TextField()
