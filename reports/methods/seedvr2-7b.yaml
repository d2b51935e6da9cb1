name: seedvr2-7b
title: SeedVR2-7B
venue: ''
link: ''
parameters: null
kind: published
ran_by: others; the outputs are those of a web page, which each table names
note: ''
