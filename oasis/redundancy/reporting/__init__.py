"""Step 4: say what was found: the `answer`, sentences from the two `*_findings`, and a `figure` of `panels`."""
