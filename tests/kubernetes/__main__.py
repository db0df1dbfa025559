"""Run the steps of an operator on a real Kubernetes, under writes. README.md in this folder describes them."""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path

from tests.image import sources
from tests.kubernetes.drill import Drill
from tests.kubernetes.namespace import ROOT
from tests.kubernetes.steps import RELEASED, STEPS

HOME = ROOT / "build" / "kubernetes"
UPGRADES = {"upgrade", "upgrade-with-file"}


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.kubernetes", description=__doc__, allow_abbrev=False)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"default: all of {', '.join(STEPS)}")
    parser.add_argument("--kubeconfig", type=Path, help="use the current context of this file; start no cluster")
    parser.add_argument("--image", metavar="NAME:TAG", help="with --kubeconfig: the image of this tree")
    parser.add_argument("--released-image", metavar="NAME:TAG", help=f"with --kubeconfig: the image of {RELEASED}")
    arguments = parser.parse_args(words)
    arguments.steps = arguments.steps or list(STEPS)
    if unknown := [step for step in arguments.steps if step not in STEPS]:
        parser.error(f"no such step: {', '.join(unknown)}; there are {', '.join(STEPS)}")
    if arguments.kubeconfig is None:
        if arguments.image or arguments.released_image:
            parser.error("--image and --released-image need --kubeconfig")
    elif not arguments.kubeconfig.is_file():
        parser.error(f"--kubeconfig: {arguments.kubeconfig} is not a file")
    elif ":" not in (arguments.image or ""):
        parser.error("--kubeconfig needs --image NAME:TAG, an image that the cluster has or can pull")
    elif UPGRADES & {*arguments.steps} and ":" not in (arguments.released_image or ""):
        parser.error("an upgrade needs --released-image NAME:TAG; give it, or name the other steps")
    return arguments


def image_archive(tag: str, *commit: str) -> Path:
    """Build the Dockerfile's image of this tree or of a commit, unless its archive exists."""
    archive = HOME / ("released" if commit else "image") / f"{tag}.tar"
    if not archive.exists():
        print(f"building the image redan:{tag}", flush=True)
        archive.parent.mkdir(parents=True, exist_ok=True)
        for old in archive.parent.iterdir():
            old.unlink()
        new = archive.with_suffix(".tmp")
        subprocess.run([ROOT / ".ci/release/build_image", f"docker-archive:{new}:redan:{tag}", *commit], check=True)
        if not new.exists():
            sys.exit("the drill needs the image, which could not be built")
        new.rename(archive)
    return archive


def run_in_new_cluster(steps: list[str]) -> None:
    """Replace this process by one that starts a cluster, runs the drill in it, and takes it down."""
    tag = sources.digest()[:12]
    archives = [image_archive(tag), *([image_archive(RELEASED, RELEASED)] if UPGRADES & {*steps} else [])]
    drill = [sys.executable, "-m", "tests.kubernetes", *steps, f"--kubeconfig={HOME}/state/kubeconfig"]
    drill += [f"--image=redan:{tag}", f"--released-image=redan:{RELEASED}"]
    cluster = Path(__file__).with_name("cluster")
    os.execve(cluster, [cluster, "with", *archives, "--", *drill], os.environ | {"KUBE_HOME": str(HOME)})


def run_steps(drill: Drill, steps: list[str]) -> list[str]:
    """Return the steps that failed. The step after one begins with a new release."""
    failed, begin = [], time.monotonic()
    for step in steps:
        print(f"{step}, at {time.monotonic() - begin:.0f} s ({time.strftime('%H:%M:%S', time.gmtime())})", flush=True)
        try:
            STEPS[step](drill)
        except Exception:
            failed.append(step)
            print(f"  FAILED: {traceback.format_exc()}", flush=True)
            for namespace in drill.namespaces:
                namespace.save_logs()
                print(f"  logs: {namespace.folder}", flush=True)
            drill.delete_namespaces()
    print(f"{len(steps) - len(failed)} passed, {len(failed)} failed in {time.monotonic() - begin:.0f} s", *failed)
    return failed


def main() -> None:
    arguments = parse_arguments(sys.argv[1:])
    if arguments.kubeconfig is None:
        run_in_new_cluster(arguments.steps)
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    drill = Drill(arguments.kubeconfig.resolve(), arguments.image, arguments.released_image, HOME / "logs")
    try:
        sys.exit(bool(run_steps(drill, arguments.steps)))
    finally:
        drill.delete_namespaces()


if __name__ == "__main__":
    main()
