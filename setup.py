"""Maps the top-level folders into the package `holdfast`. All other settings are in pyproject.toml.

The symbolic links in `holdfast/` do the same for mypy and editors, but a ZIP archive or a checkout on Windows
turns them into text files.
"""

from setuptools import find_namespace_packages, setup

FOLDERS = ("chaos", "cluster", "rpc", "storage")

packages = {"holdfast", *(f"holdfast.{name}" for name in find_namespace_packages("holdfast"))}
for folder in FOLDERS:
    packages.add(f"holdfast.{folder}")
    packages.update(f"holdfast.{folder}.{name}" for name in find_namespace_packages(folder))

setup(
    packages=sorted(packages),
    package_dir={"holdfast": "holdfast"} | {f"holdfast.{folder}": folder for folder in FOLDERS},
)
