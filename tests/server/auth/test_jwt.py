"""JWT verification and key set handling."""

import asyncio
import base64
import hashlib
import hmac
import json
import logging
import time
from pathlib import Path
from typing import Any

import jwt as pyjwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from hypothesis import given
from hypothesis import strategies as st

from shampoo_queue.contract import tokens
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.server import jwt
from shampoo_queue.server.auth import Identity
from shampoo_queue.server.jwt import JwtVerifier
from shampoo_queue.server.service import ServerConfig, ToolService
from tests.server.auth.issuer import AUDIENCE, ISSUER, Key, key_set, serve_jwks
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

KEYS = {algorithm: Key(f"key-{algorithm}", algorithm) for algorithm in ("RS256", "ES256", "ES384", "EdDSA")}
RSA, EC, ED = KEYS["RS256"], KEYS["ES256"], KEYS["EdDSA"]


@pytest.fixture(scope="module")
def jwks_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file with the issuer's key set."""
    file = tmp_path_factory.mktemp("keys") / "jwks.json"
    file.write_bytes(key_set(*KEYS.values()))
    return file


def verify_all(verifier: JwtVerifier, *credentials: str) -> list[Identity | None]:
    async def verify_each() -> list[Identity | None]:
        return [await verifier.verify(credential) for credential in credentials]

    return asyncio.run(verify_each())


def create_verifier(source: Path | str, **options: Any) -> JwtVerifier:
    return JwtVerifier(ISSUER, AUDIENCE, source, **options)


@pytest.mark.parametrize("key", [RSA, EC, ED], ids=lambda key: key.algorithm)
def test_valid_token_yields_its_identity(jwks_file: Path, key: Key) -> None:
    assert verify_all(create_verifier(jwks_file, profile="p1"), key.sign()) == [Identity("w", "p1", ("tools",))]


def test_principal_claim_is_configurable(jwks_file: Path) -> None:
    verifier = create_verifier(jwks_file, principal_claim="azp")
    token = RSA.sign(azp="agent-7", scope=["openid", "metrics"])
    (claims,) = verify_all(verifier, token)
    assert claims is not None
    assert (claims.client_id, claims.scopes) == ("agent-7", ("metrics",))


@pytest.mark.parametrize(
    "claim, scopes",
    [
        ("tools", ("tools",)),
        ("openid tools:read profile", ("tools:read",)),
        ("ops:write tools", ("tools", "ops:write")),
        (["ops:read"], ("ops:read",)),
        ("openid", None),
        ("toolsx", None),
        ("", None),
        (None, None),
        (7, None),
        ([["tools"]], None),
        ({"tools": 1}, None),
    ],
)
def test_every_known_scope_applies(jwks_file: Path, claim: Any, scopes: tuple[str, ...] | None) -> None:
    (claims,) = verify_all(create_verifier(jwks_file), RSA.sign(scope=claim))
    assert (claims and claims.scopes) == scopes


NOW = int(time.time())
BAD_CLAIMS: dict[str, dict[str, Any]] = {
    "another issuer": {"iss": "https://evil.example"},
    "an issuer with a slash": {"iss": ISSUER + "/"},
    "no issuer": {"iss": None},
    "another audience": {"aud": "https://other.example/"},
    "other audiences": {"aud": ["a", "b"]},
    "no audience": {"aud": None},
    "audience with a suffix": {"aud": AUDIENCE + "x"},
    "expired": {"exp": NOW - 31},
    "no expiry": {"exp": None},
    "non-numeric expiry": {"exp": "soon"},
    "not yet valid": {"nbf": NOW + 3_600},
    "issued in the future": {"iat": NOW + 3_600},
    "no subject": {"sub": None},
    "an empty subject": {"sub": ""},
    "numeric subject": {"sub": 7},
    "a subject as a list": {"sub": ["w"]},
    "a subject too long": {"sub": "w" * 129},
    "subject that mimics a credential": {"sub": "\0abc 0123"},
    "a lone surrogate": {"sub": "\ud800"},
}


@pytest.mark.parametrize("claims", BAD_CLAIMS.values(), ids=BAD_CLAIMS.keys())
def test_invalid_claims_are_rejected(jwks_file: Path, claims: dict[str, Any]) -> None:
    assert verify_all(create_verifier(jwks_file), RSA.sign(claims)) == [None]


def test_leeway_tolerates_clock_skew(jwks_file: Path) -> None:
    now = int(time.time())
    just_expired, almost_valid = RSA.sign(exp=now - 20), RSA.sign(nbf=now + 20, iat=now + 20)
    assert None not in verify_all(create_verifier(jwks_file), just_expired, almost_valid)


def encode_segment(value: Any) -> str:
    raw = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def test_wrong_signature_is_rejected(jwks_file: Path) -> None:
    head, claims, signature = RSA.sign().split(".")
    other = RSA.sign(sub="c").split(".")
    bad = [f"{head}.{other[1]}.{signature}", f"{head}.{claims}.", f"{head}.{claims}.{signature[:-4]}AAAA"]
    assert verify_all(create_verifier(jwks_file), *bad) == [None] * 3


def test_algorithm_confusion_is_rejected(jwks_file: Path) -> None:
    """Covers the public key as an HMAC secret, unsigned tokens and mismatched key types."""
    claims = RSA.sign().split(".")[1]
    pem = RSA.private.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    forged = []
    for name in ("none", "None", "NONE", "", "HS256", "HS384", "hs256", "RS256 ", "ES256K", None, 7, ["RS256"]):
        forged.append(f"{encode_segment({'alg': name, 'kid': RSA.kid})}.{claims}.")
    for secret in (pem, json.dumps(RSA.public()).encode(), b""):
        head = encode_segment({"alg": "HS256", "kid": RSA.kid, "typ": "JWT"})
        forged.append(
            f"{head}.{claims}." + encode_segment(hmac.digest(secret, f"{head}.{claims}".encode(), hashlib.sha256))
        )
    forged.append(RSA.sign(header={"kid": EC.kid}))
    forged.append(EC.sign(header={"kid": RSA.kid}))
    forged.append(KEYS["ES384"].sign())  # a good key, and an algorithm that is not allowed
    assert verify_all(create_verifier(jwks_file), *forged) == [None] * len(forged)


@pytest.mark.costly
def test_keys_supplied_by_the_token_are_ignored(jwks_file: Path) -> None:
    evil = Key("evil", "RS256")
    with serve_jwks() as endpoint:
        endpoint.body = key_set(evil)
        headers: list[dict[str, Any]] = [
            {"jwk": evil.public()},
            {"jku": endpoint.url},
            {"x5u": endpoint.url},
            {"crit": ["b64"], "b64": False},
        ]
        forged = [evil.sign(header=header | {"kid": kid}) for header in headers for kid in ("evil", str(RSA.kid))]
        assert verify_all(create_verifier(jwks_file), *forged) == [None] * len(forged)
        assert endpoint.request_count == 0


def test_critical_header_is_rejected(jwks_file: Path) -> None:
    assert verify_all(create_verifier(jwks_file), RSA.sign(header={"crit": ["exp"]})) == [None]


def test_malformed_token_is_rejected(jwks_file: Path) -> None:
    head, claims, signature = RSA.sign().split(".")
    deep = b'{"a":' * 5_000 + b"1" + b"}" * 5_000
    invalid = [
        "",
        ".",
        "..",
        "...",
        f"{head}.{claims}",
        f"{head}.{claims}.{signature}.x",
        f" {head}.{claims}.{signature}",
        f"{head}.{claims}.{signature}\n",
        f"{head}=.{claims}.{signature}",
        f"é{head}.{claims}.{signature}",
        f"{encode_segment([])}.{claims}.{signature}",
        f"{head}.{encode_segment([1])}.{signature}",
        f"{head}.{encode_segment(b'{')}.{signature}",
        f"{encode_segment(deep)}.{claims}.{signature}",
        RSA.sign(sub="w", more="x" * 9_000),
        tokens.mint(),
        "\ud800.\ud800.\ud800",
        "\0",
    ]
    assert verify_all(create_verifier(jwks_file), *invalid) == [None] * len(invalid)
    endless = [RSA.sign({"exp": number}) for number in (10**400, float(10**300))]
    assert verify_all(create_verifier(jwks_file), *endless) == [None, None]


@pytest.mark.costly
@given(
    st.text(max_size=100)
    | st.builds(".".join, st.lists(st.binary(max_size=40).map(encode_segment), min_size=2, max_size=4))
)
def test_arbitrary_text_is_rejected(text: str) -> None:
    assert verify_all(create_verifier("/nowhere/keys.json"), text) == [None]


def test_invalid_and_weak_keys_are_skipped(tmp_path: Path) -> None:
    weak = Key("weak", "RS256", rsa.generate_private_key(public_exponent=65537, key_size=1024))
    file = tmp_path / "keys.json"
    invalid: list[Any] = [
        {"kty": "oct", "kid": "shared", "k": encode_segment(b"secret"), "alg": "HS256"},
        RSA.public(kid="for encryption", use="enc"),
        RSA.public(kid="for another", alg="RS512"),
        RSA.public(kid="broken", n="!"),
        {"kty": "RSA", "kid": "empty"},
        EC.public(kid="another curve", crv="P-384"),
        weak.public(),
        7,
        None,
        {"kid": "no type"},
        RSA.public(kid="unsigned", alg="none"),
    ]
    file.write_text(json.dumps({"keys": [*invalid, ED.public()]}))
    with pytest.warns(pyjwt.warnings.InsecureKeyLengthWarning):
        weak_token = weak.sign()
    signed = [RSA.sign(header={"kid": str(key["kid"])}) for key in invalid[:5]]
    signed += [EC.sign(header={"kid": "another curve"}), weak_token]
    secret = pyjwt.PyJWK({"kty": "oct", "k": encode_segment(b"secret" * 9)})
    shared = pyjwt.encode({"iss": ISSUER}, secret, "HS256", headers={"kid": "shared"})
    result = verify_all(create_verifier(file), *signed, shared, ED.sign())
    assert result[:-1] == [None] * (len(result) - 1)
    assert result[-1] is not None


def test_token_without_a_kid_needs_exactly_one_matching_key(tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    without_kid = Key(None, "RS256")
    file.write_bytes(key_set(without_kid, ED))
    assert verify_all(create_verifier(file), without_kid.sign())[0] is not None
    file.write_bytes(key_set(without_kid, RSA))
    assert verify_all(create_verifier(file), without_kid.sign()) == [None]


def test_key_rotation_is_picked_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jwt, "REFRESH_SECONDS", 0)
    old, new = Key("old", "ES256"), Key("new", "ES256")
    with serve_jwks() as endpoint:
        endpoint.body = key_set(old)
        verifier = create_verifier(endpoint.url)
        assert [bool(result) for result in verify_all(verifier, old.sign(), new.sign())] == [True, False]
        endpoint.body = key_set(old, new)
        assert None not in verify_all(verifier, new.sign(), old.sign())
        endpoint.body = key_set(new)
        assert verify_all(verifier, Key("?", "ES256").sign(), old.sign()) == [None, None]
        assert verify_all(verifier, new.sign()) != [None]


def test_unknown_keys_trigger_only_one_fetch() -> None:
    with serve_jwks() as endpoint:
        endpoint.body = key_set(RSA)
        verifier = create_verifier(endpoint.url)
        flood = [Key(f"kid{n}", "EdDSA", ED.private).sign() for n in range(50)]

        async def verify_concurrently() -> list[Identity | None]:
            return await asyncio.gather(*(verifier.verify(token) for token in [RSA.sign(), *flood]))

        result = asyncio.run(verify_concurrently())
        assert result[0] is not None
        assert result[1:] == [None] * 50
        assert endpoint.request_count == 1


def test_other_issuers_trigger_no_fetch() -> None:
    with serve_jwks() as endpoint:
        endpoint.body = key_set(RSA)
        assert (
            verify_all(create_verifier(endpoint.url), RSA.sign(iss="https://evil.example"), "a.b.c", tokens.mint())
            == [None] * 3
        )
        assert endpoint.request_count == 0


BROKEN: dict[str, dict[str, Any]] = {
    "an error": {"status": 500},
    "not found": {"status": 404},
    "no JSON": {"body": b"<html>"},
    "no key set": {"body": b"[]"},
    "no keys": {"body": b'{"keys": 7}'},
    "nested too deeply": {"body": b"[" * 100_000},
    "a body cut short": {"headers": {"Content-Length": "100000"}},
}


@pytest.mark.parametrize("broken", BROKEN.values(), ids=BROKEN.keys())
def test_unusable_key_set_is_unavailable(broken: dict[str, Any]) -> None:
    with serve_jwks() as endpoint:
        endpoint.body = b"{"
        for name, value in broken.items():
            setattr(endpoint, name, value)
        with pytest.raises(Unavailable):
            verify_all(create_verifier(endpoint.url), RSA.sign())


def test_key_set_may_have_a_byte_order_mark(jwks_file: Path, tmp_path: Path) -> None:
    with serve_jwks() as endpoint:
        endpoint.body = b"\xef\xbb\xbf" + jwks_file.read_bytes()
        (tmp_path / "keys").write_bytes(endpoint.body)
        for source in (endpoint.url, tmp_path / "keys"):
            assert verify_all(create_verifier(source), RSA.sign()) != [None]


def test_oversized_key_set_is_refused(jwks_file: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with serve_jwks() as endpoint:
        endpoint.body = jwks_file.read_bytes().ljust(2**24 + 1)
        (tmp_path / "keys").write_bytes(endpoint.body)
        for source in (endpoint.url, tmp_path / "keys"):
            with pytest.raises(Unavailable):
                verify_all(create_verifier(source), RSA.sign())
    assert caplog.text.count("larger than the limit of 16,777,216 bytes") == 2


def test_redirects_are_not_followed() -> None:
    with serve_jwks() as evil, serve_jwks() as endpoint:
        evil.body = endpoint.body = key_set(RSA)
        for status in (301, 302, 303, 307, 308):
            endpoint.status, endpoint.headers = status, {"Location": evil.url}
            with pytest.raises(Unavailable):
                verify_all(create_verifier(endpoint.url), RSA.sign())
        assert evil.request_count == 0


def test_cached_keys_survive_an_issuer_outage_for_a_day(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1_000.0]
    monkeypatch.setattr(jwt, "now", lambda: clock[0])
    with serve_jwks() as endpoint:
        endpoint.body = key_set(RSA)
        verifier = create_verifier(endpoint.url)
        assert None not in verify_all(verifier, RSA.sign())
        endpoint.status = 503
        clock[0] += 700  # the set is no longer fresh
        assert None not in verify_all(verifier, RSA.sign(), RSA.sign())
        assert endpoint.request_count == 2
        clock[0] += 86_400
        with pytest.raises(Unavailable):
            verify_all(verifier, RSA.sign())
        endpoint.status = 200
        clock[0] += 30
        assert None not in verify_all(verifier, RSA.sign())


def test_withdrawn_key_expires_after_ten_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1_000.0]
    monkeypatch.setattr(jwt, "now", lambda: clock[0])
    with serve_jwks() as endpoint:
        endpoint.body = key_set(RSA, ED)
        verifier = create_verifier(endpoint.url)
        assert None not in verify_all(verifier, RSA.sign())
        endpoint.body = key_set(ED)
        assert None not in verify_all(verifier, RSA.sign())
        clock[0] += 601
        assert verify_all(verifier, RSA.sign()) == [None]


def test_stalled_fetch_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jwt, "FETCH_SECONDS", 0.1)
    with serve_jwks() as endpoint:
        endpoint.body = key_set(RSA)
        endpoint.stall.set()
        with pytest.raises(Unavailable):
            verify_all(create_verifier(endpoint.url), RSA.sign())


def test_unreachable_issuer_is_logged_without_the_token(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    with serve_jwks() as endpoint:
        url = endpoint.url
    token = RSA.sign()
    with pytest.raises(Unavailable):
        verify_all(create_verifier(url), token)
    assert "cannot load" in caplog.text
    assert token.split(".")[2] not in caplog.text


def test_invalid_settings_are_rejected(jwks_file: Path) -> None:
    bad: list[tuple[tuple[Any, ...], dict[str, Any]]] = [
        (("", AUDIENCE, jwks_file), {}),
        ((ISSUER, "", jwks_file), {}),
        ((ISSUER, AUDIENCE, "http://login.example/keys"), {}),
        ((ISSUER, AUDIENCE, jwks_file), {"profile": "P!"}),
    ]
    for arguments, options in bad:
        with pytest.raises(ConfigurationError):
            JwtVerifier(*arguments, **options)


def test_server_accepts_jwts_and_advertises_the_issuer(queue: Queue, jwks_file: Path) -> None:
    queue.principal("w")
    path = "/.well-known/oauth-protected-resource"
    with RunningServer(queue.engine.url, verifier=create_verifier(jwks_file, profile=queue.profile)) as server:
        assert server.call("lane_list", {}, RSA.sign()).status == 200
        challenge = server.call("lane_list", {}, RSA.sign(sub="unknown")).headers["www-authenticate"]
        document = server.request("GET", path).json
    assert challenge == f'Bearer resource_metadata="https://queue.example{path}"'
    assert document["resource"] == AUDIENCE
    assert document["authorization_servers"] == [ISSUER]
    assert document["bearer_methods_supported"] == ["header"]
    assert set(document["scopes_supported"]) == {"tools", "tools:read", "ops:read", "ops:write", "metrics"}


@pytest.mark.costly
def test_each_scope_adds_access(queue: Queue, jwks_file: Path) -> None:
    queue.principal("w")
    with RunningServer(queue.engine.url, verifier=create_verifier(jwks_file, profile=queue.profile)) as server:
        for scope, statuses in {
            "tools metrics": (200, 200),
            "tools:read metrics": (403, 200),
            "tools": (200, 403),
        }.items():
            token = RSA.sign(scope=scope)
            assert (
                server.call("job_claim", {}, token).status,
                server.request("GET", "/metrics", token=token).status,
            ) == statuses


@pytest.mark.costly
def test_server_is_not_ready_without_the_issuers_keys(queue: Queue, jwks_file: Path, tmp_path: Path) -> None:
    (tmp_path / "unsupported.json").write_bytes(key_set(KEYS["ES384"]))
    problem = "cannot load a usable key of the issuer"
    for file, check in (
        (jwks_file, "ok"),
        (tmp_path / "missing.json", problem),
        (tmp_path / "unsupported.json", problem),
    ):
        with RunningServer(queue.engine.url, verifier=create_verifier(file)) as server:
            assert server.request("GET", "/readyz").json["checks"]["jwt"] == check


def test_jwt_profile_is_included_in_maintenance(queue: Queue, jwks_file: Path) -> None:
    async def list_profiles() -> set[str]:
        config = ServerConfig(verifier=create_verifier(jwks_file, profile=queue.profile))
        async with ToolService(queue.engine.url, config) as service:
            return set(await service.list_queues())

    assert queue.profile in asyncio.run(list_profiles())
