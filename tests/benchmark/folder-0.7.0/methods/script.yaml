name: script
title: script
venue: ''
link: ''
parameters: 931
kind: own
ran_by: oasis bench
note: ''
