"""A node whose clients log in with JSON Web Tokens."""

import base64
import hmac
import json
import time
from pathlib import Path

from .tidings import Tidings

SECRET = "a secret that is only for measuring, of 32 bytes or more"
LIFETIME_S = 3600


class TokenTidings(Tidings):
    """Tidings with an HS256 token for each client instead of a session."""

    name = "tidings, HS256 token"
    environment = Tidings.environment | {"TIDINGS_AUTH__JWT__SECRET": SECRET}

    def logins(self) -> Path:
        path = self.supplies.folder / "tokens.ndjson"
        tokens = (sign_token(f"user-{number}") for number in range(self.setup.sessions))
        path.write_text("".join(json.dumps({"token": token}) + "\n" for token in tokens))
        return path


def sign_token(user: str, issued_at: float | None = None) -> str:
    now = int(issued_at or time.time())
    parts = ({"alg": "HS256", "typ": "JWT"}, {"sub": user, "iat": now, "exp": now + LIFETIME_S})
    signed = ".".join(_encode(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{_encode(hmac.digest(SECRET.encode(), signed.encode(), 'sha256'))}"


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
