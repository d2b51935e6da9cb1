"""The section `profile` of `oasis study`: how local each head is, as `oasis.heads.profile` measures it."""
