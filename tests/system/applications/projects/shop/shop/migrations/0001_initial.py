from django.db import migrations, models


def table(name, fields):
    return migrations.CreateModel(name, [("id", models.AutoField(primary_key=True)), *fields.items()])


class Migration(migrations.Migration):
    operations = [
        table("Note", {"number": models.TextField(), "upload": models.FileField()}),
        table("Run", {"name": models.TextField(), "version": models.TextField()}),
    ]
