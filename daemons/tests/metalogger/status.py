"""What `status` warns of. Each case follows the printed remedy, and the warning must end."""
import re

from harness import Writer, wait_until


def warning(cluster, phrase):
    """Waits for it, and returns its commands."""
    found = lambda: [one["text"] for one in cluster.status()["reasons"] if phrase in one["text"]]
    text = wait_until(f"status warns that {phrase!r}", found)[0]
    print(text)
    return re.findall("`mooseng ([^`]*)`", text)


def wait_until_healthy(cluster):
    wait_until("the warning ends", lambda: cluster.attempt("status").returncode == 0)


def silence_and_a_missing_point_are_warnings(cluster):
    point = cluster.start()
    cluster.run("set points.keep 10s=3")
    logger = cluster.metalogger()
    writer = Writer(lambda step: (point / f"file-{step}").write_text("text"), sleep_seconds=1)
    wait_until("there are two points", lambda: (cluster.status()["points"] or {}).get("count", 0) > 1)
    print(cluster.attempt("status").stdout)
    logger.hang()
    warning(cluster, "has been silent")
    logger.resume()
    wait_until_healthy(cluster)
    writer.finish()
    logger.kill()
    cluster.run(warning(cluster, "has been silent")[0], "--yes")
    cluster.run(warning(cluster, "no metalogger runs")[0])
    wait_until_healthy(cluster)


def an_idle_cluster_needs_no_point(cluster):
    cluster.start()
    cluster.run("set points.keep 10s=3")
    cluster.metalogger("--no-feed")

    def is_old():
        done = cluster.attempt("status")
        assert "newest restore point" not in done.stdout, done.stdout
        age = re.search(r"restore points? (?:is|are) (\d+) s", done.stdout)
        return age and int(age[1]) > 25

    wait_until("the newest point is old", is_old)


CASES = [silence_and_a_missing_point_are_warnings, an_idle_cluster_needs_no_point]
