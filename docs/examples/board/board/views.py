"""The pages and their changes. No view calls Tidings, so all of them work while the node is down."""

from django.conf import settings
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.forms import modelform_factory
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.http.request import split_domain_port
from django.shortcuts import get_object_or_404, redirect, render
from django.template.loader import render_to_string
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST

from . import outbox
from .models import Project, Task

ProjectForm = modelform_factory(Project, fields=["name"])
TaskForm = modelform_factory(Task, fields=["title"])


def current_user(request: HttpRequest) -> HttpResponse:
    if not request.user.is_authenticated:
        return HttpResponse(status=401)
    projects = request.user.projects.values_list("id", flat=True)
    return JsonResponse({"id": request.user.id, "projects": list(projects)})


def find_project(request: HttpRequest, pk: int) -> Project:
    """Returns one of the user's projects. Anyone else gets 404, even without a login."""
    project: Project = get_object_or_404(Project, pk=pk, members__in=[request.user.id])
    return project


def lock_project(request: HttpRequest, pk: int) -> Project:
    """Makes a project's changes take turns, so that its outbox rows are in the order of their commits."""
    Project.objects.select_for_update().filter(pk=pk).first()
    return find_project(request, pk)


def reject(status: int, message: str) -> HttpResponse:
    return HttpResponse(message, status=status, content_type="text/plain; charset=utf-8")


def render_projects(request: HttpRequest, error: str = "") -> HttpResponse:
    context = {"projects": request.user.projects.order_by("id"), "error": error}
    return render(request, "projects.html", context, status=400 if error else 200)


def render_project(request: HttpRequest, project: Project, error: str = "") -> HttpResponse:
    host, _ = split_domain_port(request.get_host())  # the cookie reaches the node only under the page's host name
    node = f"//{host}:{settings.NODE_PORT}" if settings.NODE_PORT else ""
    context = {"project": project, "node": node, "error": error}
    return render(request, "project.html", context, status=400 if error else 200)


@login_required
def list_projects(request: HttpRequest) -> HttpResponse:
    return render_projects(request)


@login_required
@transaction.atomic
def create_project(request: HttpRequest) -> HttpResponse:
    if request.method != "POST":
        return redirect("projects")
    form = ProjectForm(request.POST)
    if not form.is_valid():
        return render_projects(request, "A name has 1 to 100 characters.")
    project = form.save()
    project.members.add(request.user)
    return redirect("project", project.pk)


@never_cache
@login_required
def show_project(request: HttpRequest, pk: int) -> HttpResponse:
    return render_project(request, find_project(request, pk))


# Without login_required: htmx would follow its redirect, and put the login page into the list.
@never_cache
def list_tasks(request: HttpRequest, pk: int) -> HttpResponse:
    return render(request, "tasks.html", {"project": find_project(request, pk)})


@require_POST
def add_task(request: HttpRequest, pk: int) -> HttpResponse:
    form = TaskForm(request.POST)
    if not form.is_valid():
        return reject(400, "A title has 1 to 200 characters.")
    try:
        with transaction.atomic():
            project = lock_project(request, pk)
            task = project.tasks.create(title=form.cleaned_data["title"])
            outbox.emit(project.room, "message", render_to_string("task.html", {"task": task}))
    except IntegrityError:
        return reject(409, "The project already has this task.")
    return HttpResponse(status=204)


@require_POST
@transaction.atomic
def delete_task(request: HttpRequest, pk: int, task_id: int) -> HttpResponse:
    project = lock_project(request, pk)
    project.tasks.filter(pk=task_id).delete()
    outbox.emit(project.room, "changed")
    return HttpResponse(status=204)


# A refusal leaves the browser at this URL, which a reload or a bookmark may then request.
@transaction.atomic
def add_member(request: HttpRequest, pk: int) -> HttpResponse:
    if request.method != "POST":
        return redirect("project", pk)
    project = lock_project(request, pk)
    user = User.objects.filter(username=request.POST.get("username", "")).first()
    if not user:
        return render_project(request, project, "Nobody has this name.")
    project.members.add(user)
    return redirect("project", pk)


@require_POST
@transaction.atomic
def remove_member(request: HttpRequest, pk: int, user_id: int) -> HttpResponse:
    project = lock_project(request, pk)
    project.members.remove(user_id)
    outbox.leave(project.room, user_id)
    return redirect("projects") if user_id == request.user.id else redirect("project", pk)
