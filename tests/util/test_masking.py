"""Credentials are masked wherever a job's text can hold them, in linear time."""

import json

import pytest

from shampoo_queue.util.masking import StreamMasker, mask_credentials, mask_for_storage
from shampoo_queue.util.masking.patterns import CONTEXT_CHARS

MASKED = {
    "https://ann:hunter2@example.com/a": "https://***@example.com/a",
    "https://hunter2@example.com/@ann": "https://***@example.com/@ann",
    "https://ann:hunter2@it's@example.com, bob@example.com": "https://***@example.com, bob@example.com",
    "redis://:hunter2/a?b c@host/0": "redis://***@host/0",
    "redis://ann:12/hunter2@host/0": "redis://***@host/0",
    r'"https:\/\/ann:hunter2@example.com\/a"': r'"https:\/\/***@example.com\/a"',
    "failed for https://ann:hunter2": "failed for https://***",
    "GET '/a?sig=hunter2&b=hunter2': 403": "GET '/a?sig=***&b=***': 403",
    "https://example.com/#code=hunter2 failed": "https://example.com/#code=*** failed",
    "Authorization: Basic hunter2==\nAccept: */*": "Authorization: ***\nAccept: */*",
    'Cookie: a="hunter2"; b=hunter2\r\nAccept: */*': "Cookie: ***\r\nAccept: */*",
    'curl -H "X-Auth-Token: hunter2" -v': 'curl -H "X-Auth-Token: ***" -v',
    r'{"x-api-key": "a\"hunter2", "b": "c"}': '{"x-api-key": "***", "b": "c"}',
    '{"Set-Cookie": ["a=hunter2", "b=hunter2"], "b": "c"}': '{"Set-Cookie": ["***"], "b": "c"}',
    '{"name": "Authorization", "value": "hunter2"}': '{"name": "Authorization", "value": "***"}',
    "[(b'authorization', b'hunter2'), (b'a', b'b')]": "[(b'authorization', b'***'), (b'a', b'b')]",
    "login(password='a hunter2', user='ann')": "login(password='***', user='ann')",
    '{"accessToken": "hunter2", "password": 1234}': '{"accessToken": "***", "password": ***}',
    "token: 'hunter2\nKeyError: 'a'": "token: '***\nKeyError: 'a'",
    "API_KEY=hunter2 ./run": "API_KEY=*** ./run",
    "rejected Bearer hunter2hunter2hunter2.": "rejected Bearer ***",
    "shp_0123456789ab_hunter2 expired": "shp_0123456789ab_*** expired",
    "curl -u ann:hunter2 https://example.com": "curl -u *** https://example.com",
    "curl -H 'Accept: a; q=1' -sSu 'ann:a hunter2' -v": "curl -H 'Accept: a; q=1' -sSu '***' -v",
    'curl --user "hunter2:" -uann:hunter2;a|b --proxy-user=a:hunter2': 'curl --user "***" -u*** --proxy-user=***',
    "Command '['curl', '-u', 'ann:hunter2', '-v']' failed": "Command '['curl', '-u', '***', '-v']' failed",
    "Command 'mysql --password hunter2' failed": "Command 'mysql --password ***' failed",
    r'login --db-password "a\" hunter2" --api-key hunter -v': 'login --db-password "***" --api-key *** -v',
    "login --token 'hunter2": "login --token '***",
    "STRIPE_KEY=hunter2 AWS_KEY='a hunter2' ./run": "STRIPE_KEY=*** AWS_KEY='***' ./run",
    "environ({'STRIPE_KEY': 'hunter2', 'CACHE_KEY': 'a'})": "environ({'STRIPE_KEY': '***', 'CACHE_KEY': 'a'})",
    "open ann:hunter2@tcp(db:3306)/shop: refused": "open ann:***@tcp(db:3306)/shop: refused",
    "DSN=ann:a@b/hunter2@unix(/run/db)/shop": "DSN=ann:***@unix(/run/db)/shop",
    "mysql://ann:hunter2@tcp(db)/shop": "mysql://***@tcp(db)/shop",
    "https://ann:/hunter2@example.com": "https://***@example.com",
    "https://ann:12a/hunter2@example.com": "https://***@example.com",
    "https://ann:12/hunter2@example.com": "https://***@example.com",
    "s3://ANN:7/hunter+2@bucket/key": "s3://***@bucket/key",
    "curl -H 'X-Api-Key: hunter' https://example.com -o a": "curl -H 'X-Api-Key: ***",
    "X-Client-Secret: hunter is a word": "X-Client-Secret: ***",
    "authorization: token hunter was rejected": "authorization: ***",
    "Authorization: Bearer  hunter was rejected": "Authorization: ***",
    "Authorization: Basic hunter and X-Api-Key: hunter": "Authorization: ***",
    "invalid api_key: the key sk_live_huntertwo is old": "invalid api_key: ***",
    "invalid X-Api-Key: hunter (status 401)\nretrying": "invalid X-Api-Key: ***\nretrying",
    "wrong api_key: hunter was rejected": "wrong api_key: ***",
    'Authorization: Token "hunter2" was rejected': "Authorization: ***",
    "Authorization: Key hunter": "Authorization: ***",
    "invalid api_key: hunter": "invalid api_key: ***",
    "postgresql+psycopg://ann:12/hunter2@db": "postgresql+psycopg://***@db",
    "invalid api_key: hunter2": "invalid api_key: ***",
    "invalid api_key: hunter2 has been revoked": "invalid api_key: ***",
    "invalid api_key: the key sk-hunter2 was revoked": "invalid api_key: ***",
    "Authorization: Bearer hunter was rejected": "Authorization: ***",
    "Authorization: Negotiate hunter": "Authorization: ***",
    "Authorization: Token hunter was rejected": "Authorization: ***",
    "api_key: hunt erab cdef ghij": "api_key: ***",
    "Cookie: a=b hunter and more; c=d": "Cookie: ***",
    "X-Password: hunter and more": "X-Password: ***",
    "Unexpected token: 'hunter2hunter2hunter2'": "Unexpected token: '***'",
}


@pytest.mark.parametrize(("text", "masked"), MASKED.items())
def test_credentials_are_masked(text: str, masked: str) -> None:
    assert mask_credentials(text) == masked
    assert mask_credentials(masked) == masked
    assert "hunter2" not in mask_credentials(json.dumps({"body": text}))


@pytest.mark.parametrize(
    "text",
    [
        "https://example.com/@ann was sent to bob@example.com",
        "cannot reach redis://10.0.0.1:6379: ask ops@example.com",
        "redis+sentinel://a:26379,b:26379",
        "http://[::1]:8080",
        "write it as https://host:port",
        "--tls-key: cannot read /run/api-token: No such file",
        "invalid token: it has expired. Why? a=b",
        '{"max_tokens": 100, "key": "a", "author": "ann", "Idempotency-Key": "b"}',
    ],
)
def test_other_text_is_unchanged(text: str) -> None:
    assert mask_credentials(text) == text


STORED = {
    "db:\n  password: hunter2!\n  port: 5432": "db:\n  password: ***\n  port: 5432",
    "[default]\r\naws_secret_access_key = hunter2/a+b\r\n": "[default]\r\naws_secret_access_key = ***\r\n",
    "MYSQL_PWD=hunter2 DB_PASS=hunter2 PWD=/srv": "MYSQL_PWD=*** DB_PASS=*** PWD=/srv",
    "Server=db;Pwd=hunter2": "Server=db;Pwd=***",
    "{'passphrase': 'hunter2'}": "{'passphrase': '***'}",
    **{text: masked for text, masked in MASKED.items() if "&b=" not in text},
    "GET /a?page=2&sig=hunter2&q=x": "GET /a?page=2&sig=***&q=x",
    "/a?key=hunter2&amp;X-Amz-Signature=hunter2&app_key=hunter2": "/a?key=***&amp;X-Amz-Signature=***&app_key=***",
    "/login?next=/a?auth=hunter2": "/login?next=/a?auth=***",
    "/a?user[password]=hunter2&accessToken=hunter2": "/a?user[password]=***&accessToken=***",
    "postgres://ann:{hunter2}@db:{port}/a": "postgres://***@db:{port}/a",
    "host=db password=secret user=ann": "host=db password=*** user=ann",
    "password=Nonehunter2 token=$hunter2 secret=hunter(2": "password=*** token=*** secret=***",
    'f(token=["hunter2", other])\nValueError: no': 'f(token=["***])\nValueError: no',
}
HARMLESS = [
    "404 for https://host:8443/users/ada@example.com and http://[::1]:80/@ann, or oci://registry:5000/app@sha256:ab",
    "GET http://localhost:3000/@ann, http://api:80/ada@example.com and https://api.example.com:81/ada@example.com",
    "Unexpected token: 'else' at line 3\nUnexpected token: \" at position 5 of the file",
    "    token: Token\n    secret = sha256(a)\n    password = user1.password\nmax_token: 4096\ntoken: 1st is wrong",
    "GET https://example.com/a?page=2&sort_key=name&keyword=x&author=ann&code=US&bypass=1#top=1: 404",
    "connect(host=host, password=password, token=self.access_token, api_key=settings.API_KEY)",
    'login(token=get_token(), secret=os.environ["SECRET"], password=None)',
    "def login(api_key: str, cookie: bytes) -> None:",
    "SyntaxError: Unexpected token: ';'",
    'if (token==END) return f"http://{host}:{port}/a" or "http://localhost:$PORT";',
    "password='' PGPASSWORD=$PASSWORD psql",
    "serving \x1b[36mhttp://localhost:8000\x1b[0m for ann@example.com",
    "flags = a&b==c ? x : y;",
    "CACHE_KEY=user:1 SORT_KEY=name APP_PRIMARY_KEY='id' KEY=a MONKEY=b cache_key=c STRIPE_KEY=$KEY STRIPE_KEY_ID=d",
    "sort -u a:b; docker run -u 1000:1000 --user 0:0 image",
    "curl -s https://example.com | sort -u a:b && curl -V; docker run -u 1000:1000 image\nchown -u a:b",
    'curl -u ann -u "$USER:$PASSWORD" --url https://example.com --user-agent a:b',
    "--password is required; pass --token or --api-key, and --tls-key must be readable",
    "WARNING! Using --password via the CLI is insecure. Use --password-stdin.",
    "error: --token required; --api-key missing, --secret invalid. The --token value has expired",
    "usage: login [--password PASSWORD] [--token <token>] --secret TEXT --token --verbose",
    'login --password "$PASSWORD" --password-file a.txt --no-password shop --password \\\n',
    'dial tcp(db:3306) as ann@tcp(db) at 12:30, with "%s:%s@tcp(%s)/%s"',
]


def test_user_of_curl_is_masked_on_a_continued_line() -> None:
    assert (
        mask_for_storage("curl -v \\\n  -u ann:hunter2 \\\n  example.com") == "curl -v \\\n  -u *** \\\n  example.com"
    )


@pytest.mark.parametrize(("text", "masked"), [*STORED.items(), *zip(HARMLESS, HARMLESS, strict=True)])
def test_stored_text_loses_only_credentials(text: str, masked: str) -> None:
    assert mask_for_storage(text) == masked
    assert mask_for_storage(masked) == masked


def stream(*pieces: str) -> str:
    masker = StreamMasker()
    return "".join(map(masker.feed, pieces)) + masker.feed("", final=True)


@pytest.mark.parametrize("text", STORED)
def test_stream_shows_no_part_of_a_credential_wherever_it_is_split(text: str) -> None:
    for pieces in [text, *((text[:cut], text[cut:]) for cut in range(len(text)))]:
        assert "hu" not in stream(*pieces)


@pytest.mark.parametrize("text", HARMLESS)
def test_stream_keeps_other_text_wherever_it_is_split(text: str) -> None:
    for pieces in [text, *((text[:cut], text[cut:]) for cut in range(len(text)))]:
        assert stream(*pieces) == text


@pytest.mark.parametrize("text", ["Downloading...", "[***", "Refreshing the token", "GET https://example.com/a?b=1 "])
def test_unfinished_line_is_passed_on_at_once(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.environ", {})  # the start of one of its secrets would be held back
    assert StreamMasker().feed(text) == text


@pytest.mark.parametrize(
    "name",
    [
        *("STRIPE_KEY", "GITHUB_TOKEN", "PGPASSWORD", "SMTP_PASS", "client_secret", "API_KEY_2"),
        *("API_KEYS", "API_KEY_PROD", "STRIPE_SECRET_LIVE", "DB_PASSWORD_OLD", "SIGNING_KEY_V2_B64"),
        *("SLACK_WEBHOOK", "CHAT_WEBHOOK_URL", "WEBHOOK_URL_PROD", "AZURE_STORAGE_CONNECTION_STRING"),
    ],
)
def test_secret_of_the_environment_is_masked_by_its_value(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(name, 'hunter/"twoh\n')
    text = r'GET /hunter%2F%22twoh/a: hunter/"twoh is not "hunter/\"twoh"'
    for pieces in [text, *((text[:cut], text[cut:]) for cut in range(len(text)))]:
        assert stream(*pieces) == 'GET /***/a: *** is not "***"'


def test_path_of_a_secret_url_is_masked_without_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CHAT_WEBHOOK_URL", "https://chat.example/services/T1/hunter")
    text = "HTTPSConnectionPool(host='chat.example', port=443): Max retries exceeded with url: "
    assert mask_for_storage(f"{text}/services/T1/hunter (Caused by") == f"{text}*** (Caused by"


def test_key_of_several_lines_is_masked_line_by_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIGNING_KEY", "hunterhunterone\nhunterhuntertwo")
    assert stream("hunterhunterone\n", "hunterhuntertwo\n") == "***\n***\n"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PGPASSWORD", "elevenchars"),
        ("CACHE_KEY", "customer-list"),
        ("CACHE_KEY_PROD", "customer-list"),
        ("WEBHOOK_HOST", "hooks.example.com"),
        ("TOKEN_FILE", "/run/credential"),
        ("TOKEN_URL_PROD", "https://login.example"),
    ],
)
def test_short_or_public_variable_is_not_masked(name: str, value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(name, value)
    assert mask_for_storage(f"cannot use {value}") == f"cannot use {value}"


@pytest.mark.costly
def test_long_line_is_streamed_whole_and_masked() -> None:
    text = "a word or two, and then postgres://ann:hunter2@db/shop?page=1 " * (CONTEXT_CHARS // 10)
    pieces = (text[start : start + 997] for start in range(0, len(text), 997))
    assert stream(*pieces) == text.replace("ann:hunter2", "***")


def test_no_prefix_of_a_payload_shows_part_of_a_credential() -> None:
    inner = json.dumps({"Cookie": 'Z"Z'})
    text = json.dumps({"uri": "https://ZZ:99Z@Z@host/a?b=ZZ", "headers": {"Authorization": "Z Z"}, "body": inner})
    for length in range(len(text) + 1):
        assert not {"Z", "9"} & set(mask_credentials(text[:length], truncated=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit",
    [
        *("?", "?a", "&a=", ":", "://a:b ", "@", " ", "\\", '"', "=\\", "]", "a.", "port"),
        *("token", "token=", "-key", "cookie:", "token':['", "bearer ", "a b ", "a'", "1"),
        *("curl ", " -u", "-u'", "u", "; a", "-", "a-", " --token ", "_KEY", "A_KEY=", "a:", "@tcp", "'", ' "', " \\"),
    ],
)
def test_masking_takes_linear_time(unit: str) -> None:
    """Quadratic time would exceed the test's timeout."""
    starts = ["", "://", "?a=", "Cookie: ", "token", "token=", "://a:{", '"token": ["', '"token": ']
    starts += ["curl ", "curl -", "curl -u ", "curl ;", "--", '--token "', "--token ", "@tcp( ", "@tcp( a:", "A_KEY "]
    for start in starts:
        text = f"https://ann:hunter2@host/ {start}{unit * (200_000 // len(unit))}"
        assert "hunter" not in mask_credentials(text) + mask_for_storage(text)
