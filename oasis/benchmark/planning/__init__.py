"""Compare what a table needs with what is stored (`rows`), and turn the difference into jobs (`plan`)."""
