"""Which errors have the same cause."""

from types import SimpleNamespace
from typing import cast

import pytest

from shampoo_queue.contract.results import JobInfo
from shampoo_queue.operations.queries.causes import identify_cause


def count_causes(*errors: str, cancelled: bool = False) -> int:
    jobs = (SimpleNamespace(kind="k", label=None, cancelled=cancelled, last_error=error) for error in errors)
    return len({identify_cause(cast(JobInfo, job)) for job in jobs})


@pytest.mark.parametrize(
    ("template", "values"),
    [
        ("order {} not found", "7 404 500 -3 1,200"),
        ("KeyError: {}", "7 404 500"),
        ("timed out after {}s", "30 1.5"),
        ("no user {}.", "0b9c6f1e-aaaa-4bcd-8def-0123456789ab 3fa9c1d2 deadbeef cus_Nf4x cus_NfAx ann@example.org"),
        ("cannot reach {}", "ann@example.org bob@example.com"),
        ("HTTP 404 from http://10.0.0.1:80/items/{}", "7 4711"),
        ("<Job at {}> is stale", "0x7f3a 2026-01-02T03:04:05.6+00:00 12:30"),
        ("no key user:{}", "17 4711"),
        ("no such user {}", "alice bob ann.lee"),
        ("no order {}", "ORD-1 A1 B2 Ab3x Order17 x-Abc1"),
        ("bad cell ({}, 3)", "450 550"),
        ("read tcp 10.0.0.5:{}->10.0.0.9:5432: reset", "51234 40002"),
        ("cannot reach db1:5432 after {} tries", "3 10"),
    ],
)
def test_ids_and_numbers_do_not_split_a_cause(template: str, values: str) -> None:
    assert count_causes(*map(template.format, values.split())) == 1


@pytest.mark.parametrize(
    "template",
    [
        "no such user '{}'",
        "user \"{}\" can't sign in, and isn't known",
        "no such user `{}`",
        "no such user \u2018{}\u2019",
        "KeyError: '{}'",
        "[Errno 2] No such file or directory: '/home/{}/report.csv'",
        "cannot reach db1:5432 as '{}'",
        '{{"error": "no such user", "name": "{}"}}',
    ],
)
def test_quoted_values_do_not_split_a_cause(template: str) -> None:
    values = ("alice", "bob", "Ann Lee", "O'Brien", "u17", "a.b@example.com", "")
    assert count_causes(*map(template.format, values)) == 1


@pytest.mark.parametrize(
    "template",
    [
        "cannot reach {host}:{port}",
        "cannot reach '{host}:{port}'.",
        "Error 111 connecting to {host}:{port}. Connection refused.",
        "Cannot connect to host {host}:{port} ssl:default",
        "HTTPSConnectionPool(host='{host}', port={port}): Max retries exceeded",
        'connection to server at "{host}", port {port} failed',
        "Server error '503 Service Unavailable' for url 'https://{host}:{port}/v1'",
        "postgres://app:***@{host}:{port}/shop is down",
    ],
)
def test_hosts_and_ports_are_separate_causes(template: str) -> None:
    hosts = ("db", "db1", "db2", "s3", "db1.example.org", "db2.example.org", "10.0.0.1", "10.0.0.2")
    errors = [template.format(host=host, port=port) for host in hosts for port in (443, 5432)]
    assert count_causes(*errors) == len(errors)


@pytest.mark.parametrize(
    ("template", "values"),
    [
        ("timeout: {}", "db1:5432 db2:5432 db2:5433 localhost:80 localhost:81 [::1]:80 [::2]:80 10.0.0.1 10.0.0.2"),
        ("cannot reach {}.", "db1 db2"),
        ('could not translate host name "{}" to address', "db cache"),
        ("Can't connect to MySQL server on '{}'", "db cache"),
        ("certificate of '{}' has expired", "a.example.com b.example.com"),
        ("Connect call failed ('10.0.0.1', {})", "5432 6379"),
        ("Client error '{} Refused' for url 'https://example.org'", "403 404"),
        ("RuntimeError('disk {}')", "full missing"),
        ('HTTP 400: {{"error": "key is {}"}}', "expired unknown"),
        ('(1045, "access {}")', "denied expired"),
        ("{}", "S3Error EC2Error"),
        ("exit status {}", "1 2"),
        ("service '{}' is unavailable for order 7", "stripe twilio"),
        ("{} is down", "S3 EC2 Auth0 OAuth2"),
        ("SMTPDataError: ({}, b'rejected')", "550 451"),
        ("SMTP {} rejected", "550 451"),
        ("refused: {}-5.1.1 try again", "550 553"),
    ],
)
def test_addresses_messages_types_and_exit_codes_are_separate_causes(template: str, values: str) -> None:
    assert count_causes(*map(template.format, values.split())) == len(values.split())


@pytest.mark.parametrize(
    "template",
    ["HTTP {}", "http:{}", "HTTP/1.1 {}", "HTTP Error {}", "HTTPError: {}", "status_code={}", "it returned {}"],
)
def test_http_statuses_are_separate_causes(template: str) -> None:
    assert count_causes(template.format(404), template.format(500)) == 2


def test_reasons_of_cancellations_count_exactly() -> None:
    assert count_causes("ticket 41", "ticket 42", "for 'ann'", "for 'bob'", "for 'bob'", cancelled=True) == 4


@pytest.mark.costly
@pytest.mark.parametrize("unit", ["a", "A", "a.", "a-", "a@", "a_", "1.", "http/1.", "Error", " ", "'", "://", "host "])
def test_finding_a_cause_takes_linear_time(unit: str) -> None:
    """Quadratic time would exceed the test's timeout."""
    text = unit * (200_000 // len(unit))
    assert count_causes(f"{text}é order 1", f"{text}é order 2") == 1
