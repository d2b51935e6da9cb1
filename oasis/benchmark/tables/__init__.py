"""Export stored results as score files (`tabulation`), tables (`output_folder`) and figures (`paper_outputs`)."""
