"""A fake JWT issuer: generated keys, signed tokens and a JWKS endpoint."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

ISSUER, AUDIENCE = "https://login.example", "https://queue.example/"


class Key:
    """A signing key pair."""

    def __init__(self, kid: str | None, algorithm: str, private: Any = None) -> None:
        self.kid, self.algorithm = kid, algorithm
        self.private = private or _private(algorithm)
        self._codec = jwt.get_algorithm_by_name(algorithm)
        self._signing_key = jwt.PyJWK(self._codec.to_jwk(self.private, as_dict=True), algorithm)

    def public(self, **overrides: Any) -> dict[str, Any]:
        """Return the public JWK. An override of None removes the field."""
        fields = self._codec.to_jwk(self.private.public_key(), as_dict=True)
        result = {**fields, "use": "sig", "kid": self.kid} | overrides
        return {name: value for name, value in result.items() if value is not None}

    def sign(self, claims: dict[str, Any] | None = None, header: dict[str, Any] | None = None, **overrides: Any) -> str:
        """Sign a token that is valid apart from the overrides. None removes a claim."""
        now = int(time.time())
        defaults = {"iss": ISSUER, "aud": AUDIENCE, "sub": "w", "scope": "tools", "iat": now, "exp": now + 60}
        payload = {name: value for name, value in (defaults | (claims or {}) | overrides).items() if value is not None}
        headers = ({"kid": self.kid} if self.kid else {}) | (header or {})
        return jwt.encode(payload, self._signing_key, self.algorithm, headers=headers)


def _private(algorithm: str) -> Any:
    if algorithm == "EdDSA":
        return ed25519.Ed25519PrivateKey.generate()
    if algorithm[:2] == "ES":
        curves = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
        return ec.generate_private_key(curves[algorithm])
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)


def key_set(*keys: Key | dict[str, Any]) -> bytes:
    return json.dumps({"keys": [key.public() if isinstance(key, Key) else key for key in keys]}).encode()


class JwksEndpoint:
    """A JWKS endpoint with a configurable response that counts its requests."""

    def __init__(self, port: int) -> None:
        self.url = f"http://127.0.0.1:{port}/keys?v=1"
        self.request_count = 0
        self.status, self.body = 200, b""
        self.headers: dict[str, str] = {}
        self.stall = threading.Event()
        self.done = threading.Event()

    def respond(self, handler: BaseHTTPRequestHandler) -> None:
        self.request_count += 1
        handler.send_response(self.status)
        for name, value in {"Content-Length": str(len(self.body)), **self.headers}.items():
            handler.send_header(name, value)
        handler.end_headers()
        if self.stall.is_set():
            self.done.wait(30)
        handler.wfile.write(self.body)


@contextmanager
def serve_jwks() -> Iterator[JwksEndpoint]:
    """Serve a key set on a free port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            endpoint.respond(self)

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        endpoint = JwksEndpoint(server.server_address[1])
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield endpoint
        finally:
            endpoint.done.set()
            server.shutdown()
            thread.join()
