"""Full scans of a profile: consistency checks, repair and export.

Every function is synchronous, works in bounded steps, and is safe to run on a live queue.
"""

from shampoo_queue.admin.checks.scan_state import CODES, Finding, ScanState
from shampoo_queue.admin.checks.stages import ScanPage, doctor, scan_pages
from shampoo_queue.admin.export import export_pages

__all__ = ["CODES", "Finding", "ScanPage", "ScanState", "doctor", "export_pages", "scan_pages"]
