"""How `provenance.hash_of_all_code` starts for this version. Cached scores outlive changes that are registered here.

Register a change only if the values that it alters are told apart, such as by the `version` of their metric.
"""

ACCEPTED_CODE = "5a0a8e37b244"
