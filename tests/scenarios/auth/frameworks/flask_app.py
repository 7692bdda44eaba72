"""Flask-Login with Flask's default session, a signed cookie. Prints its URL.

Sources:
- flask/sessions.py: `should_set_cookie` renews a permanent session at each request
- flask_login/login_manager.py: `_session_protection_failed`
- flask_login/utils.py: `_create_identifier` and `logout_user`
"""

import os
import time

from flask import Flask, request, session
from flask_login import LoginManager, UserMixin, login_user, logout_user
from werkzeug.serving import make_server


class User(UserMixin):
    def __init__(self, user_id):
        self.id = user_id


app = Flask(__name__)
app.secret_key = "the secret key of a test application"
app.config.from_prefixed_env()
LoginManager(app).user_loader(User)
exec(os.environ["MANUAL_CODE"], {"app": app})


@app.post("/login")
def login():
    session.permanent = request.json["permanent"]
    login_user(User("7"))
    return {}


@app.post("/logout")
def logout():
    logout_user()
    return {}


@app.post("/test/clock")
def advance_clock():
    now = time.time() + request.json["seconds"]
    # Signatures use `time.time`, but the cookie's expiry does not.
    time.time = lambda: now
    expires = now + app.permanent_session_lifetime.total_seconds()
    app.session_interface.get_expiration_time = lambda *_: expires
    return {}


@app.post("/test/environment")
def set_environment():
    os.environ.update(request.json)
    return {}


server = make_server("127.0.0.1", 0, app, threaded=True)
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
