"""Authentication, scopes and rate limits on HTTP requests."""

from concurrent.futures import ThreadPoolExecutor

from shampoo_queue.contract import tokens
from tests.server.helpers import (
    CLAIM,
    issue_token,
    revoke,
)
from tests.support.http_server import RunningServer
from tests.support.queue import Clock, Queue

ONE_PER_HOUR = 1 / 3_600


def test_all_invalid_credentials_get_the_same_response(
    server: RunningServer, queue: Queue, clock: Clock, worker: str
) -> None:
    expired = queue.shampoo.registry.issue_token("worker", expires_seconds=1).token
    clock.advance(1)
    revoked, disabled = revoke(queue, issue_token(queue, "revoked")), issue_token(queue, "disabled")
    queue.shampoo.registry.disable_principal("disabled")
    invalid = [None, "", f"{worker}x", "x" * 9_000, "\x80\xff", tokens.mint(), expired, revoked, disabled]
    responses = [server.call("job_claim", {}, token) for token in invalid]
    responses += [server.call("job_claim", {}, None, Authorization=value) for value in ("", worker, f"Basic {worker}")]
    responses.append(server.request("POST", CLAIM, b"{}", [("Authorization", f"Bearer {worker}")] * 2))
    for response in responses:
        assert (response.status, response.headers["www-authenticate"]) == (401, "Bearer")
        assert response.body == b'{"error":{"code":"unauthenticated","message":"unauthenticated"}}'
    assert server.call("job_claim", {}, None, Authorization=f"bearer {worker}").status == 200


def test_scope_limits_which_tools_a_token_can_call(server: RunningServer, queue: Queue) -> None:
    reader = issue_token(queue, "reader", scope="tools:read")
    assert server.call("lane_list", {}, reader).status == 200
    assert server.call("job_claim", {}, reader).error == (403, "denied")
    assert server.call("job_claim", {"kind": 7}, reader).error == (403, "denied")
    for scope in ("ops:read", "ops:write", "metrics"):
        token = issue_token(queue, "reader", scope=scope)
        assert server.call("lane_list", {}, token).error == (403, "denied")
        assert server.call("lane_list", "not an object", token).error == (403, "denied")


def test_rate_limit_is_per_principal_and_ignores_unverified_tokens(queue: Queue, worker: str, conductor: str) -> None:
    revoked = revoke(queue, issue_token(queue, "worker"))
    with RunningServer(queue.engine.url, calls_per_second=ONE_PER_HOUR) as server:
        assert server.call("job_claim", {}, revoked).status == 401
        assert server.call("job_claim", {}, worker).status == 200
        response = server.call("job_claim", {}, worker)
        assert (response.error, response.headers["retry-after"]) == ((429, "rate_limited"), "1")
        assert server.call("job_claim", {}, revoked).status == 401
        with ThreadPoolExecutor(5) as pool:
            statuses = pool.map(lambda _: server.call("job_claim", {}, conductor).status, range(5))
        assert sorted(statuses) == [200, 429, 429, 429, 429]


def test_failed_attempts_do_not_lock_out_valid_tokens(queue: Queue, worker: str) -> None:
    with RunningServer(queue.engine.url, failed_per_minute=3) as server:
        for token in ("x", revoke(queue, issue_token(queue, "worker"))):
            assert [server.call("job_claim", {}, token).status for _ in range(5)] == [401, 401, 401, 429, 429]
        assert server.call("job_claim", {}, worker).status == 200
        assert server.call("job_claim", {}, tokens.mint()).status == 429


def test_wrong_secrets_do_not_lock_out_the_real_token(queue: Queue, worker: str) -> None:
    guess = f"shp_{worker.split('_')[1]}_{'x' * 40}"
    guess += tokens._checksum(guess.encode())
    with RunningServer(queue.engine.url, failed_per_minute=1) as server:
        for _ in range(2):  # before and after the server has seen the real token
            assert server.call("job_claim", {}, guess).status in (401, 429)
            assert server.call("job_claim", {}, guess).status == 429
            assert server.call("job_claim", {}, worker).status == 200


def test_last_forwarded_address_is_trusted_only_behind_a_proxy(queue: Queue) -> None:
    def attempt(forwarded: str) -> int:
        return server.call("job_claim", {}, "x", X_Forwarded_For=forwarded).status

    with RunningServer(queue.engine.url, behind_proxy=True, failed_per_minute=1) as server:
        for first, same_client in (
            ("10.0.0.1", "10.0.0.9, 10.0.0.1"),
            ("10.0.0.1, 10.0.0.2", "10.0.0.2:4000"),
            ("[2001:db8::1]:4000", "2001:db8::1"),
            ("10.0.0.1, nonsense", "other nonsense"),
        ):
            assert (attempt(first), attempt(same_client)) == (401, 429)
    with RunningServer(queue.engine.url, failed_per_minute=1) as server:
        assert (attempt("10.0.0.1"), attempt("10.0.0.2")) == (401, 429)
