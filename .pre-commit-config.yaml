# The hook calls make, so it uses the tool versions pinned in pyproject.toml, as CI does.
repos:
  - repo: local
    hooks:
      - id: check
        name: make check
        entry: make check
        language: system
        pass_filenames: false
