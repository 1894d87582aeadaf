"""The worker's one task. The scheduled jobs run it directly."""

import sys

import django
from celery import Celery
from django.apps import apps
from django.conf import settings

app = Celery(broker="redis://redis")


@app.task
def record_run(name):
    apps.get_model("shop.Run").objects.create(name=name, version=settings.VERSION)


if __name__ == "__main__":
    django.setup()
    record_run(sys.argv[1])
