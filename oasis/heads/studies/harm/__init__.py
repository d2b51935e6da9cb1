"""Head importance by ablation: the output error from restricting heads to local patterns."""
