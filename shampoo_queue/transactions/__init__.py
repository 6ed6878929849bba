"""Whether the current code is inside a database transaction, whose rollback would not undo what the queue stores.

Start with `current.py`. It loads `django.py` or `sqlalchemy.py` only once the application has loaded that library.
"""
