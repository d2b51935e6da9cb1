"""An experiment as a file: reading and writing it, running it from anywhere, and the record of its last run."""
