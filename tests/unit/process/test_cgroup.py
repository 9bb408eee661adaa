"""The cgroup memory limit is read from a copy of the kernel's files."""

from pathlib import Path

import pytest

from replog.process.cgroup import memory_limit_bytes

V1 = "40 36 0:36 {root} {mount} rw,relatime shared:5 - cgroup cgroup rw,cpu,memory"
V2 = "46 36 0:42 {root} {mount} rw,relatime - cgroup2 cgroup2 rw"
V1_FILE = "memory.limit_in_bytes"
V1_UNLIMITED = "9223372036854771712"


@pytest.mark.parametrize(
    ("mount", "root", "groups", "limits", "expected"),
    [
        pytest.param(V2, "/", "0::/a/b", {"a/b/memory.max": "300", "a/memory.max": "500"}, 300, id="v2"),
        pytest.param(V2, "/", "0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "500"}, 500, id="v2 parent"),
        pytest.param(V2, "/", "0::/a/b", {"a/b/memory.max": "900", "memory.max": "500"}, 500, id="v2 lower root"),
        pytest.param(V2, "/", "0::/a", {"a/memory.max": "max", "b/memory.max": "1"}, None, id="v2 unlimited"),
        pytest.param(V2, "/", "0::/", {"memory.max": "500"}, 500, id="v2 namespace"),
        pytest.param(V2, "/", "0::/../x", {"memory.max": "500"}, None, id="v2 outside the namespace"),
        pytest.param(V2, "/", "0::/a:b", {"a:b/memory.max": "500"}, 500, id="colon in the name"),
        pytest.param(
            V1, "/", "4:cpu,memory:/a/b\n0::/", {f"a/b/{V1_FILE}": V1_UNLIMITED, f"a/{V1_FILE}": "7"}, 7, id="v1 parent"
        ),
        pytest.param(V1, "/", "4:memory:/a", {f"a/{V1_FILE}": V1_UNLIMITED}, None, id="v1 unlimited"),
        pytest.param(V1, "/docker/c", "4:memory:/docker/c/a", {f"a/{V1_FILE}": "7"}, 7, id="v1 mounted subtree"),
        pytest.param(V1, "/docker/c", "4:memory:/other", {V1_FILE: "7"}, None, id="v1 foreign subtree"),
        pytest.param(V1, "/", "3:pids:/a", {f"a/{V1_FILE}": "7"}, None, id="v1 other controller"),
        pytest.param(V2, "/", "garbage", {"memory.max": "500"}, None, id="unknown format"),
    ],
)
def test_the_smallest_limit_on_the_path_applies(
    tmp_path: Path, mount: str, root: str, groups: str, limits: dict[str, str], expected: int | None
) -> None:
    mount_point = tmp_path / "cgroup fs"
    for name, text in limits.items():
        (mount_point / name).parent.mkdir(parents=True, exist_ok=True)
        (mount_point / name).write_text(f"{text}\n")
    line = mount.format(root=root, mount=str(mount_point).replace(" ", r"\040"))
    (tmp_path / "mountinfo").write_text(f"36 27 0:32 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n{line}\n")
    (tmp_path / "cgroup").write_text(f"{groups}\n")
    assert memory_limit_bytes(tmp_path) == expected


def test_there_is_no_limit_without_procfs(tmp_path: Path) -> None:
    assert memory_limit_bytes(tmp_path) is None
