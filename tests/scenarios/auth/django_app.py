"""A Django application with Django's own login and logout, and a route for the current user. Prints its URL."""

from wsgiref.simple_server import WSGIRequestHandler, make_server

import django
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path

LOGIN_PAGE = {"registration/login.html": "<form method=post>{% csrf_token %}{{ form }}</form>"}

settings.configure(
    SECRET_KEY="the secret key of a test application",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.sqlite3"}},
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "OPTIONS": {"loaders": [("django.template.loaders.locmem.Loader", LOGIN_PAGE)]},
        }
    ],
    LOGOUT_REDIRECT_URL="/",
    # The default hasher is slow on purpose.
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
)
django.setup()

# These modules need the settings.
from django.contrib.auth import decorators, models, views  # noqa: E402


@decorators.login_required
def current_user(request):
    groups = [group.name for group in request.user.groups.all()]
    return JsonResponse({"id": request.user.id, "name": request.user.username, "groups": groups})


urlpatterns = [
    path("accounts/login/", views.LoginView.as_view()),
    path("accounts/logout/", views.LogoutView.as_view()),
    path("api/me", current_user),
]


class QuietHandler(WSGIRequestHandler):
    def log_message(self, *args):
        pass


call_command("migrate", verbosity=0)
models.User.objects.create_user("ann", password="ann's password").groups.create(name="staff")
server = make_server("127.0.0.1", 0, get_wsgi_application(), handler_class=QuietHandler)
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
