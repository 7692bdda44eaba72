"""The routes. Those under /socket.io/, and /tidings/events, belong to the node."""

from django.contrib.auth.views import LoginView, LogoutView
from django.urls import path

from . import views

urlpatterns = [
    path("accounts/login/", LoginView.as_view(), name="login"),
    path("accounts/logout/", LogoutView.as_view(), name="logout"),
    path("api/me", views.current_user),
    path("", views.list_projects, name="projects"),
    path("projects/", views.create_project, name="create-project"),
    path("projects/<int:pk>/", views.show_project, name="project"),
    path("projects/<int:pk>/tasks/", views.list_tasks, name="tasks"),
    path("projects/<int:pk>/tasks/add/", views.add_task, name="add-task"),
    path("projects/<int:pk>/tasks/<int:task_id>/delete/", views.delete_task, name="delete-task"),
    path("projects/<int:pk>/members/add/", views.add_member, name="add-member"),
    path("projects/<int:pk>/members/<int:user_id>/remove/", views.remove_member, name="remove-member"),
]
