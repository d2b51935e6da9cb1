"""Study of temporal attention: which heads restore heavily degraded frames from their neighbours."""
