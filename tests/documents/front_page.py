"""The examples of the README need only files of the repository."""

from user_files import from_the_clone

FILES = {"docs": from_the_clone}
