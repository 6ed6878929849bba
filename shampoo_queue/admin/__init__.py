"""Full scans of a profile: consistency checks, repair and export.

Every function is synchronous, works in bounded steps, and is safe to run on a live queue.
"""

from shampoo_queue.admin.export import export_pages
from shampoo_queue.admin.run import ScanPage, doctor, scan_pages
from shampoo_queue.admin.state import CODES, Finding, ScanState

__all__ = ["CODES", "Finding", "ScanPage", "ScanState", "doctor", "export_pages", "scan_pages"]
