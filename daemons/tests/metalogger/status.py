"""What `status` warns of. Each case follows the printed remedy, and the warning must end."""
import re

from harness import Writer, wait_until


def warning(cluster, phrase):
    """Waits for it, and returns its commands."""
    found = lambda: [one["text"] for one in cluster.status_json()["reasons"] if phrase in one["text"]]
    text = wait_until(f"status warns that {phrase!r}", found)[0]
    print(text)
    return re.findall("`mooseng ([^`]*)`", text)


def wait_until_healthy(cluster):
    wait_until("the warning ends", cluster.cluster_status.succeeds)


def silence_and_a_missing_point_are_warnings(cluster):
    point = cluster.start()
    cluster.config_set("points.keep", "10s=3", yes=True)
    logger = cluster.metalogger()
    writer = Writer(lambda step: (point / f"file-{step}").write_text("text"), sleep_seconds=1)
    wait_until("there are two points", lambda: (cluster.status_json()["points"] or {}).get("count", 0) > 1)
    print(cluster.cluster_status.attempt().stdout)
    logger.hang()
    warning(cluster, "has been silent")
    logger.resume()
    wait_until_healthy(cluster)
    writer.finish()
    logger.kill()
    cluster.run_printed(*warning(cluster, "has been silent")[0].split(), yes=True)
    cluster.run_printed(*warning(cluster, "no metalogger runs")[0].split())
    wait_until_healthy(cluster)


def an_idle_cluster_needs_no_point(cluster):
    cluster.start()
    cluster.config_set("points.keep", "10s=3", yes=True)
    cluster.metalogger(no_feed=True)

    def is_old():
        done = cluster.cluster_status.attempt()
        assert "newest restore point" not in done.stdout, done.stdout
        age = re.search(r"restore points? (?:is|are) (\d+) s", done.stdout)
        return age and int(age[1]) > 25

    wait_until("the newest point is old", is_old)


CASES = [silence_and_a_missing_point_are_warnings, an_idle_cluster_needs_no_point]
