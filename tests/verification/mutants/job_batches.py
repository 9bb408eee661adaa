"""Mutants of the jobs that are taken ahead, postponed, or finished and taken in batches."""

from .mutation import Change, Mutant

QUEUE, BATCHER = "recipes/parts/queue.py", "recipes/clients/job_batcher.py"


def _mutant(name: str, path: str, old: str, new: str, tests: str = "recipes/test_job_batches.py") -> Mutant:
    return Mutant(name, 0, (Change(path, old, new),), tests=(f"tests/unit/{tests}",))


MUTANTS = (
    _mutant(
        "a crash costs an attempt of a job that was taken ahead",
        QUEUE,
        "elif job._since_ms:",
        "elif False:",
        "sim/test_leases.py",
    ),
    _mutant("jobs whose leases have run out share a batch", QUEUE, " or job.error in SUSPECT_ERRORS or ", " or "),
    _mutant("a subclass makes every crash of a job free", QUEUE, "if job.error in SUSPECT_ERRORS:  #", "if False:  #"),
    _mutant("a batch counts a lost lease as a finished job", QUEUE, "None, sum(ended))", "None, len(ended))"),
    _mutant(
        "a batch takes jobs ahead for workers that it has not served",
        QUEUE,
        "ahead if len(ended) == len(finished) else []",
        "ahead",
    ),
    _mutant(
        "a request whose reply was lost joins another batch",
        "recipes/clients/lease_requests.py",
        "encode() if self._is_repeat else ",
        "",
    ),
    _mutant("a suspect's last attempt has no quarantine", BATCHER, "self._now_s() + length_s", "None"),
    _mutant(
        "a postponed job loses an attempt",
        QUEUE,
        "if is_failure or not retry:",
        "if True:",
        "recipes/test_handlers.py",
    ),
)
