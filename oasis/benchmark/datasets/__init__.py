"""Find the test sets (`discovery`), and derive the files that methods and metrics read (`inputs`)."""
