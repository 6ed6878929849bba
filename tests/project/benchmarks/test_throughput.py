"""The benchmarks of throughput, in their tiniest form, so that their code cannot rot. Figures mean nothing here."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from statistics import mean, median
from typing import Any

import pytest

from benchmarks import throughput
from benchmarks.contestants import LOOP, PEERS, Contestant, ours_draining
from benchmarks.environments import Environments
from benchmarks.job_costs import row
from benchmarks.load import COUNTERS, Gauge, cost, tree_cpu_us
from benchmarks.report import tables
from benchmarks.servers import started

TINY = throughput.Size(
    rounds=1,
    creates=100,
    jobs=1_000,
    ended=800,
    floor_seconds=0.02,
    depths=(600, 1_200),
    depth_jobs=500,
    depth_rounds=1,
    memory_jobs=200,
)


def taken(folder: Path, *steps: str) -> dict[str, Any]:
    """Give what a tiny run of these steps on the embedded server finds, as read from its file."""
    forms = [one for one in ours_draining("embedded") if one.name.split()[1] in ("batch", LOOP)]
    ghost = Contestant("ghost", "", "", "{bin}/python nowhere.py", "embedded")
    found: dict[str, Any] = json.loads(
        json.dumps(throughput.run(TINY, [*forms, ghost], Environments(folder), list(steps)))
    )
    return found


@pytest.fixture(scope="module")
def found(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    return taken(tmp_path_factory.mktemp("envs"), "create", "drain", "contract")


def test_who_fails_is_left_out_with_the_reason(found: dict[str, Any]) -> None:
    assert list(found["left_out"]) == ["ghost on embedded"]
    assert "nowhere.py" in found["left_out"]["ghost on embedded"]
    assert "left out: ghost on embedded" in tables(found)


@pytest.mark.parametrize("part", ["create", "bulk", "drain", "contract"])
def test_every_figure_of_a_job_can_be_computed_again_from_its_turns(found: dict[str, Any], part: str) -> None:
    (row,) = found[part]
    turns = row["turns"]
    assert {turn["round"] for turn in turns} == {1}
    assert row["jobs"] == sum(turn["jobs"] for turn in turns)

    def figure(of: Any) -> Any:
        return pytest.approx(median(of(turn) for turn in turns), rel=1e-3, abs=1e-3)

    def of_floors(turn: dict[str, Any], name: str) -> float:
        before, after = turn["floors"]
        return float(mean((before[name], after[name])))

    assert row["rate"] == figure(lambda turn: turn["jobs"] / turn["seconds"])
    assert row["x_floor"] == figure(lambda turn: turn["jobs"] / turn["seconds"] / of_floors(turn, "rate"))
    assert row["floor_rate"] == figure(lambda turn: of_floors(turn, "rate"))
    for side in ("server", "client"):
        used = f"{side}_cpu_us"
        assert row[f"{side}_us"] == figure(lambda turn, used=used: turn[used] / turn["jobs"])
    assert row["commands"] == figure(lambda turn: turn["commands"] / turn["jobs"])
    assert row["bytes"] == figure(lambda turn: (turn["bytes_in"] + turn["bytes_out"]) / turn["jobs"])
    assert row["rate_least"] <= row["rate"] <= row["rate_most"]
    assert row["name"] in tables(found)


def test_counts_of_a_job_are_free_of_the_measuring(found: dict[str, Any]) -> None:
    (create,), (loop,) = found["create"], found["contract"]
    assert create["round_trips"] == pytest.approx(1.0, abs=0.05)
    assert loop["round_trips"] == pytest.approx(2.0, abs=0.05)  # one to claim, one to complete
    assert all(turn["own_looks"] > 0 for turn in loop["turns"])
    assert create["bytes"] > 100  # the payload alone


def test_what_the_server_spends_in_all_is_the_sum_of_both_moves(found: dict[str, Any]) -> None:
    (both,), (drain,) = found["both"], found["drain"]
    assert both["created"] == "bulk"
    assert both["drained_us"] == pytest.approx(drain["server_us"], abs=0.001)
    sums = [
        one["server_cpu_us"] / one["jobs"] + two["server_cpu_us"] / two["jobs"]
        for one, two in ((turn["created"], turn["drained"]) for turn in both["turns"])
    ]
    assert both["server_us"] == pytest.approx(median(sums), abs=0.001)


def test_all_drain_as_many_jobs_of_as_deep_a_backlog(found: dict[str, Any]) -> None:
    (drain,), (loop,) = found["drain"], found["contract"]
    for turn in (*drain["turns"], *loop["turns"]):
        assert TINY.jobs <= turn["deep"] <= 1.2 * TINY.jobs  # with those that warm the producer up
        assert 0.25 * TINY.ended < turn["jobs"] <= TINY.ended / 2 + 100  # the half that counts


def test_a_deeper_backlog_is_held_against_the_least(tmp_path: Path) -> None:
    found = taken(tmp_path, "depth")
    least, most = found["depth"]
    assert (least["depth"], most["depth"]) == TINY.depths
    assert (least["rate_x_least"], least["server_x_least"]) == (1.0, 1.0)
    assert most["rate_x_least"] == pytest.approx(most["x_floor"] / least["x_floor"], rel=0.01)
    assert most["turns"][0]["deep"] >= TINY.depths[1]


def test_the_bytes_of_a_job_are_those_of_the_keys_it_leaves(tmp_path: Path) -> None:
    found = taken(tmp_path, "memory")
    (row,) = found["memory"]
    jobs, base, ended = (row["weighed"][name] for name in ("jobs", "base", "ended"))
    grown = {family: (size - base["families"].get(family, 0)) / jobs for family, size in ended["families"].items()}
    assert row["ended_keys"] == pytest.approx(sum(grown.values()) - grown["replay"], abs=1)
    assert row["ended_replay"] == pytest.approx(grown["replay"], abs=1)
    assert 100 < row["ended_keys"] < 5_000
    assert 100 < row["queued_dataset"] <= row["queued"] + 50


def test_a_gauge_takes_off_what_its_looks_cost() -> None:
    with started("embedded") as server, server.client() as client, Gauge(server, ("LLEN list", "GET number")) as gauge:
        client.rpush("list", "a", "b")
        client.set("number", 3)
        assert gauge.left() == 5
        gauge.calibrate()
        first = gauge.mark()
        for _ in range(50):
            gauge.left()
        assert gauge.between(first, gauge.mark())["commands"] == 0
        first = gauge.mark()
        client.ping()
        spent = gauge.between(first, gauge.mark())
        assert (spent["commands"], spent["own_looks"]) == (1, 0)
        assert 0 < spent["bytes_out"] < 200  # a pong; a later reading is longer by some digits
        assert set(COUNTERS) <= set(spent)


def test_the_processor_time_of_a_tree_holds_the_children_ended_and_living() -> None:
    busy = "import time\nwhile time.process_time() < 0.2: pass\n"
    parent = f"import subprocess, sys\nsubprocess.run([sys.executable, '-c', {busy!r}])\nprint(1, flush=True)\ninput()"
    line = [sys.executable, "-c", parent]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin and process.stdout
        process.stdout.readline()
        assert 0.15e6 < tree_cpu_us(process.pid) < 2e6
        process.stdin.write("\n")


def test_a_ratio_is_over_the_mean_of_the_floors_before_and_after() -> None:
    spent = {"jobs": 100, "seconds": 0.5, "server_cpu_us": 4_000.0, "client_cpu_us": 2_000.0}
    counted = {"commands": 300, "round_trips": 200, "bytes_in": 1_000, "bytes_out": 500}
    floors = [
        {"rate": 300.0, "server_us": 10.0, "client_us": 20.0},
        {"rate": 500.0, "server_us": 30.0, "client_us": 60.0},
    ]
    found = cost(spent | counted, floors)
    assert (found["rate"], found["floor_rate"], found["x_floor"]) == (200.0, 400.0, 0.5)
    assert (found["server_us"], found["server_x_floor"]) == (40.0, 2.0)
    assert (found["client_us"], found["client_x_floor"]) == (20.0, 0.5)
    assert (found["commands"], found["round_trips"], found["bytes"]) == (3.0, 2.0, 15.0)


def test_a_row_holds_the_median_of_its_turns_and_the_extremes() -> None:
    counted = dict.fromkeys(("commands", "round_trips", "bytes_in", "bytes_out", "server_cpu_us", "client_cpu_us"), 1)
    floors = [{"rate": 100.0, "server_us": 1.0, "client_us": 1.0}] * 2
    turns = [
        {"round": number, "drain": {"jobs": 100, "seconds": seconds, **counted}, "floors": floors}
        for number, seconds in enumerate((1.0, 4.0, 2.0), 1)
    ]
    one = row("x", "redis", "", "drain", turns)
    assert (one["jobs"], one["rate"], one["x_floor"]) == (300, 50.0, 0.5)
    assert (one["rate_least"], one["rate_most"]) == (25.0, 100.0)
    assert [turn["seconds"] for turn in one["turns"]] == [1.0, 4.0, 2.0]


def test_a_command_line_is_told_without_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["x", "--quick", "--out", "/some/where", "--peers", ""])
    assert throughput.command("benchmarks.suite") == "python -m benchmarks.suite --quick --peers ''"


def test_a_peer_that_takes_no_part_is_refused_by_name(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="no part is taken by arq"):
        throughput.field_of("huey,arq", Environments(tmp_path), install=False)
    field, left_out = throughput.field_of(None, Environments(tmp_path), install=False)
    assert set(left_out) == {peer.name for peer in PEERS if peer.drain}
    assert not any(one.name in left_out for one in field)


@pytest.mark.parametrize("peer", [peer for peer in PEERS if peer.drain], ids=lambda peer: peer.name)
def test_who_drains_says_how_and_what_is_left(peer: Contestant) -> None:
    assert peer.left
    assert peer.drain_note
