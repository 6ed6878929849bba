"""A JSON document is masked by its structure: its secrets go whole, and the text around them stays."""

import json
from typing import Any

import pytest

from shampoo_queue.util.masking import mask_credentials, mask_for_storage
from shampoo_queue.util.masking.documents import mask_json

AMOUNT = "\n\nWe will pay 9,000 EUR."
KEY = "-----BEGIN KEY-----\nhunter2\nhunter2\n-----END KEY-----"
LINES = {
    "Return authorization: RMA-12": "Return authorization: ***",
    "https://shop.example/returns?key=77": "https://shop.example/returns?key=***",
    "Cookie: a=hunter2; b=hunter2\r": "Cookie: ***\r",
    "API_KEY=hunter2": "API_KEY=***",
    "X-Api-Key:\thunter2": "X-Api-Key:\t***",
    "redis://ann:hunter2": "redis://***",
    "run --token hunter2": "run --token ***",
    "curl -u ann:hunter2": "curl -u ***",
    "curl a.example ^\n  -u ann:hunter2": "curl a.example ^\n  -u ***",
    "curl a.example \\\r\n  -u ann:hunter2": "curl a.example \\\r\n  -u ***",
    "db:\n  password: hunter2": "db:\n  password: ***",
    f'private_key: "{KEY}"': 'private_key: "***"',
    f"SIGNING_KEY='{KEY}'": "SIGNING_KEY='***'",
    f'deploy --secret "{KEY}" now': 'deploy --secret "***" now',
}
LABELS = {
    "Temporary password: Winter2027x": "Temporary password: ***",
    "Password: correcthorsebattery": "Password: ***",
    "- Your new PASSWORD:\tö!x.y, and it lasts a day": "- Your new PASSWORD:\t*** and it lasts a day",
    "**Password:** Bold7pass1": "**Password:** ***",
    "***Password:*** horse token=a": "***Password:*** *** token=***",
    "__Password__: `horse`, then log in": "__Password__: `***`, then log in",
    "Password\u00a0: «\u202fhorse\u202f»": "Password\u00a0: «\u202f***\u202f»",
    "password: “horse” or so": "password: “***” or so",
    'password: "correct horse" or so': 'password: "***" or so',
    '<b>Password:</b>&nbsp;<x-y id="a">horse</x-y>Bye': '<b>Password:</b>&nbsp;<x-y id="a">***</x-y>Bye',
    "Password:<br><code>horse<br>Bye": "Password:<br><code>***<br>Bye",
    "Password: <small> horse </small>": "Password: <small> *** </small>",
    "password: • 🔑 horse or so": "password: *** or so",
    "password: !#$% or so": "password: *** so",
    "Password: <horse> or so": "Password: *** or so",
    "| Password: | horse | 9 |": "| Password: | *** | 9 |",
    "\x1b[1mpasswd:\x1b[0m - horse": "\x1b[1mpasswd:\x1b[0m - ***",
    "old password: horse, newPassword:mule": "old password: *** newPassword:***",
    "Password: Password: horse": "Password: Password: ***",
    "token=a<br>Password: horse": "token=*** ***",
    "{'password':'horse','amount':9}": "{'password':'***','amount':9}",
    "Your **passphrase:** correct horse, battery staple": "Your **passphrase:** ***",
}


def mask(value: Any) -> Any:
    return json.loads(mask_json(json.dumps(value)))


@pytest.mark.parametrize(("line", "masked"), LINES.items())
def test_mask_ends_with_its_line_or_its_quote(line: str, masked: str) -> None:
    text, expected = f"{line}{AMOUNT} Ask ann@example.com", f"{masked}{AMOUNT} Ask ann@example.com"
    assert mask(text) == expected
    assert mask({"letters": [text], "amount": 9000}) == {"letters": [expected], "amount": 9000}
    assert json.loads(mask({"body": json.dumps({"letter": text})})["body"]) == {"letter": expected}


@pytest.mark.parametrize(
    ("value", "masked"),
    [
        ({"private_key": KEY, "n": 1}, {"private_key": "***", "n": 1}),
        ({"password": 1234, "STRIPE_KEY": -1.5}, {"password": "***", "STRIPE_KEY": "***"}),
        ({"token": {"id": ["hunter2"]}, "next": "a"}, {"token": "***", "next": "a"}),
        ({"Set-Cookie": ["hunter2", "]"], "next": "a"}, {"Set-Cookie": "***", "next": "a"}),
        ([["Authorization", KEY], ["Accept", "a"]], [["Authorization", "***"], ["Accept", "a"]]),
        (["Host", "a", "cookie", "hunter2", "Accept", "b"], ["Host", "a", "cookie", "***", "Accept", "b"]),
        ({"value": KEY, "name": "X-Api-Key"}, {"value": "***", "name": "X-Api-Key"}),
        ({"https://ann:hunter2@a.example": 200}, {"https://***@a.example": 200}),
        (["curl", "-u", "ann:hunter2", "-v"], ["curl", "-u", "***", "-v"]),
        ({"run": "curl", "with": ["--user=ann:hunter2"]}, {"run": "curl", "with": ["***"]}),
        (["psql", "--password", "a hunter2"], ["psql", "--password", "***"]),
        (f'never closed: secret="{KEY}', 'never closed: secret="***'),
        ("\ud800 token=hunter2", "\ud800 token=***"),
    ],
)
def test_secret_is_masked_whole(value: Any, masked: Any) -> None:
    assert json.loads(mask_json(json.dumps(value)).encode()) == masked


@pytest.mark.parametrize(
    "text",
    [
        '{"topic": "authorization", "amount": 9000.10, "amount": 1e3}',
        '["Please check the return authorization", "We will pay"]',
        '{"token": null, "has_password": true, "secret": "", "max_tokens": 100, "Idempotency-Key": "a"}',
        '{ "name" : "caf\\u00e9", "value" : [ ] }',
        '["sort", "-u", "a:b", "- a list\\n- of lines"]',
        "9" * 5_000,
    ],
    ids=lambda text: text[:30],
)
def test_other_json_stays_as_it_is_spelled(text: str) -> None:
    assert mask_json(text) == text


def test_escaped_name_is_still_a_secrets() -> None:
    assert mask_json(r'{"p\u0061ssword": "hunter2"}') == r'{"p\u0061ssword": "***"}'


@pytest.mark.costly
@pytest.mark.parametrize("start", ["", "[" * 200_000], ids=["cut short", "too deep"])
def test_other_text_is_masked_without_decoding(start: str) -> None:
    assert mask_json(start + r'{"a": "Cookie: hunter2\nhunter2", "b') == start + '{"a": "Cookie: ***", "b'


@pytest.mark.parametrize(("line", "masked"), LABELS.items())
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_password_is_masked_by_its_label(line: str, masked: str, end: str) -> None:
    text, expected = f"Dear Zoë 🦊,{end}{line}{end}Goodbye", f"Dear Zoë 🦊,{end}{masked}{end}Goodbye"
    assert mask_json(text) == mask(text) == expected
    assert json.loads(mask([{"body": json.dumps({"letter": text})}])[0]["body"]) == {"letter": expected}


@pytest.mark.parametrize(
    "text",
    [
        "Choose a password:\nIt needs 12 letters.",
        "**Passphrase:** \r\nAsk Ann.",
        "Your password has expired: choose another. Passwords: never share them. Passport: X1",
        "{'password': '', 'amount': 9000}",
        'login failed with password: "***" for ann',
        "A ***bold*** claim.\n*****",
    ],
)
def test_text_without_a_password_stays(text: str) -> None:
    assert mask(text) == text


def test_errors_and_logs_keep_the_word_after_a_label() -> None:
    text = "invalid password: try again\n**Passphrase:** too short"
    assert mask_for_storage(text) == mask_credentials(text) == text


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        (r'{"a": "https://a.example/?id=7\nPassword: hunter2 ok"}', '{"a": "https://a.example/?id=***: *** ok"}'),
        (r'{"a": "token=hunter2\nhunter2", "token": {"b": 1}}', '{"a": "token=***", "token": "***"}'),
        (r'{"a": "{\"b\": \"token=hunter2\"}", "token": 7}', r'{"a": "{\"b\": \"token=***\"}", "token": "***"}'),
        ('\ufeff{"token": {"id": "hunter2"}}', '\ufeff{"token": "***"}'),
    ],
)
def test_strict_mask_has_those_of_both_rules(text: str, masked: str) -> None:
    assert mask_json(text, strict=True) == masked


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit",
    ["password:", "password*", "passphrase:*", "password:<a ", "password:-", "password: a\n", '\\"', "*** "],
)
@pytest.mark.parametrize("start", ["password", "password: "])
def test_labels_and_cuts_take_linear_time(start: str, unit: str) -> None:
    """Quadratic time would exceed the test's timeout."""
    text = json.dumps([{"password": "hunter2"}, start + unit * (2**20 // len(unit))])[:-2]
    assert mask_json(text, truncated=True, strict=True).startswith('[{"password": "***"}, ')


@pytest.mark.slow
@pytest.mark.parametrize("unit", ["token", "token: ", "-key", "a-", "token='\n", " --token '\n", "token: ['\n", " "])
def test_masking_takes_linear_time(unit: str) -> None:
    """Quadratic time would exceed the test's timeout."""
    text = unit * (200_000 // len(unit))
    assert mask([{text: 1}, f"-a{text}", text, 0, {"password": "hunter2"}])[-1] == {"password": "***"}
