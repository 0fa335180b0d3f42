"""The page "Move a service here", with an export of Debian's etcd."""

from lab.demo import open_demo
from lab.pages import steps


def test_the_page_shows_what_the_demo_prints(tmp_path):
    with open_demo(tmp_path) as demo, demo.beside_etcd():
        demo.follow(steps("move-a-service"))
