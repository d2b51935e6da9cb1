"""What has no subject of its own, and all other subpackages use.

    pages       plots, HTML pages and the sections of reports
    provenance  what a stored result depends on, and whether that has changed
    runs        caches, workers, timing, and the import of users' code
    files       atomic writes, tables and user-edited files
    observer    the code that watches a script from inside its process
    progress    the logger for progress and notes
    versions    what older versions of Python and torch lack

This file imports nothing, because `observer` and `versions` run in the environments of other people's scripts.
"""
