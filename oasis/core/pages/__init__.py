"""What all reports share: the style of plots, the shell of HTML pages, and sections. Nothing here needs torch."""
