name: seedvr
title: SeedVR
venue: ''
link: ''
parameters: null
kind: published
ran_by: others; the outputs are those of a web page, which each table names
note: ''
