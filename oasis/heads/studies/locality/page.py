"""The page of this study is that of `oasis profile`."""
