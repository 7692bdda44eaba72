"""Settings for development. PostgreSQL's client reads PGHOST, PGUSER and PGPASSWORD itself."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]

# Empty if a proxy serves the node on the application's own port.
NODE_PORT = os.environ.get("BOARD_NODE_PORT", "")

DEBUG = False  # would replace 404.html
LOGGING = {
    "version": 1,
    "handlers": {"console": {"class": "logging.StreamHandler", "level": "ERROR"}},
    "loggers": {"django": {"handlers": ["console"]}},
}
SECRET_KEY = os.environ["BOARD_SECRET_KEY"]
ALLOWED_HOSTS = ["127.0.0.1", os.environ.get("BOARD_HOST", "localhost")]  # the node asks at 127.0.0.1
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ.get("PGDATABASE", "board")}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"

INSTALLED_APPS = [
    "board",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": ["django.contrib.auth.context_processors.auth"]},
    }
]
ROOT_URLCONF = "board.urls"
LOGIN_REDIRECT_URL = LOGOUT_REDIRECT_URL = "/"

STATIC_URL = "/static/"
STATICFILES_DIRS = [ROOT / "board/page", ("htmx", ROOT / "node_modules/htmx.org/dist")]
