"""What an operator may write wrongly in settings: it works, or one error says so, and no secret is in it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump.network import parse_networks
from shampoo_queue.pump.signing import Signer
from shampoo_queue.transport.topology import resolve_route
from shampoo_queue.transport.urls import SCHEMES, redacted

SECRET = "s3cretpassw0rd"
JUNK = st.text(st.sampled_from("ab1/:@?#&=%,[]. \n\x00é\\"), max_size=12)
REMOTE = [scheme for scheme in SCHEMES if scheme not in ("embedded", "memory")]
OPTIONS = ("", *(f"?{name}{SECRET}" for name in ("password=", "sentinel_password=", "pasword=", "")))
ODD = st.none() | st.booleans() | st.integers() | st.text() | st.just(f"whsec_{SECRET}")
sample = settings(max_examples=150, derandomize=True, database=None, deadline=None)


def complaint(act: Callable[[], object]) -> str:
    """Give what is said when settings cannot be right; nothing when they can. Any other error is a defect."""
    try:
        act()
    except ConfigurationError as error:
        return str(error)
    return ""


@sample
@given(st.sampled_from(REMOTE), JUNK, JUNK, JUNK, st.sampled_from(OPTIONS))
def test_any_url_leads_somewhere_or_is_refused_without_its_password(
    scheme: str, user: str, hosts: str, path: str, options: str
) -> None:
    for url in (f"{scheme}://{user}:{SECRET}@{hosts}/{path}{options}", f"{scheme}://{hosts}{path}{options}"):
        assert SECRET not in complaint(lambda url=url: resolve_route(url, "default"))  # type: ignore[misc]
        assert SECRET not in redacted(url)


@sample
@given(st.recursive(ODD, st.lists, max_leaves=4))
def test_any_json_is_a_secret_or_is_refused_without_it(secrets: Any) -> None:
    assert SECRET not in complaint(lambda: Signer({"p": secrets}))


@sample
@given(JUNK | st.ip_addresses().map(str))
def test_any_text_is_a_network_or_is_refused(text: str) -> None:
    complaint(lambda: parse_networks([text]))
