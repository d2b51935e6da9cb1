"""Join the results of several folders in one, which is then drawn and run like that of any benchmark."""
