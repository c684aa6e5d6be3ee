"""`seatrial explore`: crashes a node at each of its file operations, or fails the operation, and checks the recovery.

The modules of this package use these terms:
    site: A distinct file operation at which a fault is injected.
    crash state: A site together with the kinds of file that exist and are unsynced there.
    mode: A kind of crash, such as a kill or a power failure, or a kind of I/O error.
    experiment: One injection of a fault at a site, followed by a restart and a check.
    bench: A reusable local cluster on which experiments run one after another.
    incarnation: One run of a node, from its start to its exit.
    symptom: One way in which the check of an experiment failed.
    finding: A group of failed experiments that probably have the same cause.
"""
