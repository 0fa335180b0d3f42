"""The backup and restore of a cluster of one node."""

import shutil


def back_up(cluster, tiebeamd, *flags):
    """Returns a function that restores the first node, and returns what `restore` printed."""
    node = cluster.nodes[0]
    options = [cluster.folder / "backup.tar", "--passphrase-file", cluster.password_file]
    tiebeamd("backup", "--data", node.data, "--to", *options, *flags)

    def restore():
        node.kill9()
        shutil.rmtree(node.data)
        printed = tiebeamd("restore", "--from", *options, node=node).stdout
        node.start()
        return printed

    return restore
