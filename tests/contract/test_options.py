"""The places that list the job options by hand agree with the table."""

import re
from pathlib import Path
from typing import get_type_hints

from shampoo_queue.app.app import JobSettings
from shampoo_queue.contract import JobInfo, JobOptions
from shampoo_queue.contract.options import JOB_OPTIONS, STORED_OPTIONS

GUIDE = Path(__file__).parents[2] / "docs/how-to/job-options.md"


def test_typed_dict_has_and_describes_every_option() -> None:
    described = re.findall(r"^ {4,8}(\w+): ", JobOptions.__doc__ or "", re.MULTILINE)
    assert list(get_type_hints(JobOptions)) == described == list(JOB_OPTIONS)


def test_job_model_has_every_stored_option() -> None:
    assert set(STORED_OPTIONS) <= JobInfo.model_fields.keys()


def test_guide_has_a_row_for_every_option() -> None:
    first_cells = re.findall(r"^\| (.+?) \|", GUIDE.read_text("utf-8"), re.MULTILINE)
    assert JobSettings.__optional_keys__ == set(re.findall(r"`(\w+)`", " ".join(first_cells)))
