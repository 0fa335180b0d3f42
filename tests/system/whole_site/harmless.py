"""Changes without a lasting effect, which must not hide the cause of an earlier event."""


def value(site):
    """The template reads it, and no file has it."""
    return site.set("app/web/note", site.unique("note"))


def label(site, node):
    site.cluster.output("node_label", nid=node.id, set={"note": site.unique("note")})


def group(site, user):
    site.cluster.output("user_modify", username=user, additional_groups=["monitor"])


def pause(owner, schedule):
    assert not owner.config_get(f"schedules/{schedule}").get("paused")
    for job in ("schedule_pause", "schedule_resume"):
        owner.exec(job, {"name": schedule})


def database_owner(site):
    """These ids are only recorded."""
    site.database.exec("db_configure", owner=[next(site.numbers), 500]).check()
