"""Listing processes while they come and go."""

import os
from unittest.mock import patch

import psutil
import pytest

from shampoo_queue.util import process_tree


@pytest.mark.parametrize("exits_before", ["getsid", "Process"])
def test_process_that_exits_does_not_end_a_listing(exits_before: str) -> None:
    survivor = psutil.Process()
    sessions = [ProcessLookupError() if exits_before == "getsid" else 7, 7]
    processes = [psutil.NoSuchProcess(8), survivor] if exits_before == "Process" else [survivor]
    with (
        patch.object(process_tree, "_listing_error", ""),
        patch.object(psutil, "pids", return_value=[8, 9]),
        patch.object(os, "getsid", side_effect=sessions),
        patch.object(psutil, "Process", side_effect=processes),
    ):
        assert process_tree.list_session(7) == [survivor]
        assert process_tree.last_listing_error() == ""
