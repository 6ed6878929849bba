"""Payload parsing and validation."""

import base64
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shampoo_queue.pump.payload import BadPayload, Origin, parse, parse_destination


def make_payload(**fields: Any) -> str:
    return json.dumps({"uri": "http://example.com/hook", **fields})


def parse_error(payload: str) -> str:
    with pytest.raises(BadPayload) as raised:
        parse(payload)
    return str(raised.value)


def test_a_uri_alone_posts_the_payload_itself_as_json() -> None:
    payload = ' {"uri": "https://example.com/hook?a=1#part",\t"n": 9007199254740993.0e1, "é": "é"}\r\n'
    delivery = parse(payload)
    assert delivery.origin == Origin("https", "example.com", 443)
    assert delivery.target == "/hook?a=1"
    assert delivery.method == "POST"
    assert delivery.headers == (("Content-Type", "application/json"),)
    assert delivery.body == payload.encode()


@pytest.mark.parametrize("body", ["", "ü", "a\r", "\n", "\x00", '{"a":  1}'])
def test_a_body_is_sent_byte_for_byte_as_plain_text(body: str) -> None:
    delivery = parse(make_payload(body=body, method="PUT"))
    assert delivery.body == body.encode()
    assert delivery.method == "PUT"
    assert dict(delivery.headers) == ({"Content-Type": "text/plain; charset=utf-8"} if body else {})


@pytest.mark.parametrize(
    "payload, body",
    [
        ('{"headers": {"X-Key": "k,}"},"uri":"http://a/"}', '{"uri":"http://a/"}'),
        ('{"uri":"http://a/", "h\\u0065aders": {}, "n": 1.10} ', '{"uri":"http://a/", "n": 1.10} '),
        ('{"uri":"http://u:p@a/","own":[{"headers":1},2],"headers":{}}', '{"uri":"http://a/","own":[{"headers":1},2]}'),
        ('{"uri":"http://a/","headers":{},"body":"{\\"headers\\": 1}"}', '{"headers": 1}'),
    ],
)
def test_payload_is_sent_without_its_headers(payload: str, body: str) -> None:
    assert parse(payload).body.decode() == body


def test_custom_headers_are_kept_and_override_the_content_type() -> None:
    headers = {"content-type": "text/csv", "Authorization": "Bearer x", "X-Empty": ""}
    assert parse(make_payload(headers=headers)).headers == tuple(headers.items())


@pytest.mark.parametrize(
    "uri, origin, target",
    [
        ("HTTP://Example.COM", Origin("http", "example.com", 80), "/"),
        ("http://example.com.:8080?q", Origin("http", "example.com", 8080), "/?q"),
        ("http://[::FFFF:7F00:1]/", Origin("http", "::ffff:7f00:1", 80), "/"),
        ("https://xn--mnchen-3ya.example:/a//b/../c", Origin("https", "xn--mnchen-3ya.example", 443), "/a//b/../c"),
        ("http://2130706433/%2e", Origin("http", "2130706433", 80), "/%2e"),
        (" http://example.com/a?b\r\n", Origin("http", "example.com", 80), "/a?b"),
        ("\t\u00a0http://example.com ", Origin("http", "example.com", 80), "/"),
    ],
)
def test_uri_is_split_without_normalizing_the_path(uri: str, origin: Origin, target: str) -> None:
    delivery = parse(make_payload(uri=uri))
    assert (delivery.origin, delivery.target) == (origin, target)
    destination = parse_destination(uri, {})
    assert (destination.origin, destination.target) == (origin, target)


@pytest.mark.parametrize(
    "payload, message",
    [
        ("", "not a JSON document"),
        ("not json", "not a JSON document"),
        pytest.param("[" * 100_000, "nested too deeply", id="nested"),
        ("[]", "not a JSON object"),
        ("{}", "uri is missing"),
        ('{"uri": "http://example.com", "uri": "http://example.org"}', "duplicate key in a JSON object"),
        ('{"uri": "http://example.com", "n": NaN}', "NaN and Infinity are not JSON"),
        (make_payload(uri=5), "uri must be a string"),
        (make_payload(uri=None), "uri is missing"),
        (make_payload(body=5), "body must be a string"),
        (make_payload(body=None), "body must be a string"),
        (make_payload(body="\ud800"), "body contains a lone surrogate and cannot be encoded as UTF-8"),
        (make_payload(method="post"), "method must be one of DELETE, GET, PATCH, POST, PUT"),
        (make_payload(method="POST / HTTP/1.1\r\nX: y"), "method must be one of DELETE, GET, PATCH, POST, PUT"),
        (make_payload(method=["POST"]), "method must be one of DELETE, GET, PATCH, POST, PUT"),
        (make_payload(headers=[]), "headers must be an object of strings"),
        (make_payload(headers={str(n): "" for n in range(65)}), "too many headers: the limit is 64"),
        (make_payload(headers={"A": 1}), "the header A must be a string"),
        (make_payload(headers={"A": "1", "a": "2"}), "duplicate header name"),
    ],
)
def test_invalid_payload_is_rejected(payload: str, message: str) -> None:
    assert parse_error(payload).partition("; it must be a JSON object")[0] == message


def test_huge_numbers_are_accepted() -> None:
    payload = f'{{"uri": "http://example.com", "n": {"9" * 1_000_000}}}'
    assert parse(payload).body == payload.encode()


@pytest.mark.parametrize(
    "uri",
    [
        "",
        "example.com",
        "//example.com/",
        "ftp://example.com/",
        "file:///etc/passwd",
        "gopher://127.0.0.1/",
        "http:/example.com",
        "http:example.com",
        "http://",
        "http:///path",
        "http://:80/",
        "http://example..com/",
        "http://.example.com/",
        "http://example.com../",
        "http://exa mple.com/",
        "http://example.com/a b",
        "http://example.com/\r\nX: y",
        "http://example.com\t/",
        " ",
        "http://user:secret@/",
        "http://user:se/cret@example.com/",
        "http://example.com\\@127.0.0.1/",
        "http://%6c%6fcalhost/",
        "http://127.0.0.1%00.example.com/",
        "http://１２７.0.0.1/",
        "http://ⓛocalhost/",
        "http://127。0。0。1/",
        "http://münchen.example/",
        "http://[fe80::1%25eth0]/",
        "http://[::1/",
        "http://::1/",
        "http://[127.0.0.1]/",
        "http://[v1.a]/",
        "http://[]/",
        "http://example.com:0/",
        "http://example.com:65536/",
        "http://example.com:0008080/",
        "http://example.com:99999999999/",
        "http://example.com:-1/",
        "http://example.com:80:80/",
        "http://example.com:٨٠/",
        f"http://{'a' * 64}.com/",
        f"http://{'a.' * 127}aa/",
    ],
)
def test_invalid_uri_is_rejected(uri: str) -> None:
    assert "uri" in parse_error(make_payload(uri=uri))


@pytest.mark.parametrize(
    "userinfo, credentials",
    [
        ("ann:p%40ss%2f+:", b"ann:p@ss/+:"),
        ("ann@example.org:p@ss", b"ann@example.org:p@ss"),
        ("example.org:80", b"example.org:80"),
        ("key", b"key:"),
        (":%C3%A9%FF%0D%0A", b":\xc3\xa9\xff\r\n"),
    ],
)
def test_uri_credentials_become_basic_authentication(userinfo: str, credentials: bytes) -> None:
    delivery = parse(make_payload(uri=f"https://{userinfo}@example.com/a@b"))
    assert (delivery.origin, delivery.target) == (Origin("https", "example.com", 443), "/a@b")
    assert dict(delivery.headers)["Authorization"] == f"Basic {base64.b64encode(credentials).decode()}"


def test_payload_is_sent_without_the_credentials_and_otherwise_unchanged() -> None:
    template = '{ "n": 1.0e1, "é": "\\"\\u00e9", "uri": "%s",\t"hooks": ["see %s"]}'
    escaped = r"http:\/\/ann:\u0070w\u0040example.com"
    delivery = parse(template % (escaped, "http://ann:pw@example.com/b"))
    assert delivery.body.decode() == template % ("http://example.com", "http://example.com/b")


def test_unusable_credentials_are_rejected_without_quoting_them() -> None:
    assert parse_error(make_payload(uri="http://ann:pw@example.com/", headers={"authorization": "Bearer x"})) == (
        "uri has credentials and headers has Authorization: remove one of them"
    )
    assert parse_error(make_payload(uri="http://a%3Ab:pw@example.com/")) == (
        "the user name in uri must not contain a colon"
    )


@pytest.mark.parametrize(
    "name",
    [
        "Host",
        "content-length",
        "TRANSFER-ENCODING",
        "Connection",
        "Keep-Alive",
        "TE",
        "Trailer",
        "Upgrade",
        "Expect",
        "Proxy-Authorization",
        "webhook-id",
        "Webhook-Anything",
        "Webhook_Id",
        "SHAMPOO_Fence",
        "Content_Length",
        "Shampoo-Fence",
        "shampoo-attempt",
    ],
)
def test_reserved_headers_are_rejected(name: str) -> None:
    assert parse_error(make_payload(headers={name: "x"})) == f"the header {name} may not be set"


@pytest.mark.parametrize("name", ["", "a b", "a:b", "a\r\nb", "ä", "a\x00", "a" * 257, "(a)"])
def test_invalid_header_name_is_rejected(name: str) -> None:
    assert parse_error(make_payload(headers={name: "x"})) == "invalid header name"


@pytest.mark.parametrize("value", ["a\r\nB: c", "a\nb", "a\rb", "\x00", "\x7f", "ä", " a", "a ", "a\tb", "\ud800"])
def test_header_injection_is_rejected(value: str) -> None:
    assert "must be printable ASCII" in parse_error(make_payload(headers={"X-A": value}))


@pytest.mark.costly
@given(st.text(), st.text(), st.text(), st.dictionaries(st.text(), st.text(), max_size=3), st.text())
def test_arbitrary_input_yields_safe_headers_or_bad_payload(
    uri: str, method: str, body: str, headers: dict[str, str], noise: str
) -> None:
    for payload in (
        make_payload(uri=uri, method=method, body=body, headers=headers),
        make_payload(headers=headers),
        noise,
    ):
        try:
            delivery = parse(payload)
        except BadPayload:
            continue
        for name, value in delivery.headers:
            assert f"{name}: {value}".isascii() and f"{name}: {value}".isprintable()


@given(st.from_regex(r"https?://[a-z0-9.:@\[\]%/\\?#-]{0,40}", fullmatch=True))
@pytest.mark.costly
def test_accepted_uri_has_an_unambiguous_host(uri: str) -> None:
    try:
        delivery = parse(make_payload(uri=uri))
    except BadPayload:
        return
    assert f"{delivery.origin.scheme}://" == uri[: len(delivery.origin.scheme) + 3]
    assert not set(delivery.origin.host) & set("@/\\?#[]% ")
    assert delivery.target.startswith("/")


def test_byte_order_mark_is_ignored_and_not_sent() -> None:
    assert parse("\ufeff" + make_payload()).body == make_payload().encode()
