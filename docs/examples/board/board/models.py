"""Projects, their tasks, and the outbox."""

import uuid

from django.conf import settings
from django.db import models


class Project(models.Model):
    name = models.CharField(max_length=100)
    members = models.ManyToManyField(settings.AUTH_USER_MODEL, related_name="projects")

    @property
    def room(self) -> str:
        return f"project:{self.pk}"


class Task(models.Model):
    project = models.ForeignKey(Project, models.CASCADE, related_name="tasks")
    title = models.CharField(max_length=200)

    class Meta:
        ordering = ["id"]
        # Checked at the commit, so a repeated title shows how a rollback takes its event along.
        constraints = [
            models.UniqueConstraint(
                fields=["project", "title"], name="unique_title", deferrable=models.Deferrable.DEFERRED
            )
        ]


class Outbox(models.Model):
    """An event or a removal that the relay has yet to send."""

    key = models.UUIDField(default=uuid.uuid4)  # unlike `id`, not reused after a restore of the database
    room = models.TextField()
    event = models.TextField(default="")
    html = models.TextField(default="")
    removed_user = models.TextField(default="")
