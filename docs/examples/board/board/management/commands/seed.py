"""Creates two users and their project."""

from django.contrib.auth.models import User
from django.core.management import BaseCommand

from board.models import Project


class Command(BaseCommand):
    def handle(self, *args: object, **options: object) -> None:
        users = [User.objects.create_user(name, password="tidings") for name in ("ann", "bob")]
        Project.objects.create(name="Apollo").members.set(users)
