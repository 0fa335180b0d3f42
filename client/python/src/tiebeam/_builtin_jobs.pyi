# Written by generate-jobs. Do not edit.
# ruff: noqa
# fmt: off
from collections.abc import Awaitable, Coroutine, Mapping, Sequence
from datetime import datetime
from typing import Any, Generic, TypeVar, overload

from . import outputs
from ._results import JobResult

R = TypeVar("R", covariant=True)
T = TypeVar("T")

class Result(JobResult, Generic[T]):
    @property
    def output(self) -> T: ...

class BuiltInJobs(Generic[R]):
    def approval_grant(
        self, *,
        plan: str,
    ) -> R:
        """
        Approve another user's plan. `tiebeam approve ID` shows the plan, and then runs this job.
        You must be in the group that the setting approvals.group names. Outside exaadm and auditor,
        one of your permits must allow the whole call. An API token cannot approve. The plan's user
        can then apply it once. Returns `{plan, user, approved_by, expires}`.

        Args:
            plan: the id of the dry run
        """
    def approval_list(
        self,
    ) -> R:
        """
        List the open requests for an approval. Returns `[{plan, user, name, reason, state,
        approved_by, expires, stale}]`, oldest first. `state` is waiting or approved. `stale` is a
        path that has changed since the plan was made, or null. You see your own plans, and those
        that you may decide on.
        """
    def approval_reject(
        self, *,
        plan: str,
    ) -> R:
        """
        Reject a plan, or withdraw your own. An approver or the plan's user ends it, also after its
        approval. The plan keeps your name and this call's reason. Returns `{plan, user,
        rejected_by}`.

        Args:
            plan: the id of the dry run
        """
    def approval_request(
        self, *,
        plan: str,
        ttl_s: int | str | None = ...,
    ) -> R:
        """
        Ask for an approval of your plan. `tiebeam plan` runs this job. Feeds send the request with
        a link to the plan, and approval_list shows it. `ttl_s` only lengthens a plan's life, and
        only before its approval. Returns `{plan, approvers, expires}`.

        Args:
            plan: the id of your dry run
            ttl_s: let the plan last this many seconds from its dry run (default: 24 hours)
        """
    def bucket_add(
        self, *,
        bucket_name: str,
        public: bool,
        bucketfs_name: str | None = ...,
        read_password: str | None = ...,
        write_password: str | None = ...,
    ) -> R:
        """
        Create a bucket, whose files are kept on every node. A login without a password is off.
        Passwords are taken as they are, and are never decoded from base64.

        Args:
            bucket_name: the bucket's name
            public: whether anybody may read it without a login
            bucketfs_name: bfsdefault, which is the only BucketFS
            read_password: the password of the login r, which reads
            write_password: the password of the login w, which reads, uploads and deletes
        """
    def bucket_delete(
        self, *,
        bucket_name: str,
        bucketfs_name: str | None = ...,
        force: bool | None = ...,
    ) -> R:
        """
        Delete a bucket. A bucket that has files is declined, unless you give `force`. Deleted files
        cannot be brought back.

        Args:
            bucket_name: the bucket's name
            bucketfs_name: bfsdefault, which is the only BucketFS
            force: delete its files too (default: false)
        """
    def bucket_modify(
        self, *,
        bucket_name: str,
        public: bool | None = ...,
        bucketfs_name: str | None = ...,
        read_password: str | None = ...,
        write_password: str | None = ...,
    ) -> R:
        """
        Change a bucket's passwords, or who may read it. What you do not give stays. An empty
        password turns that login off.

        Args:
            bucket_name: the bucket's name
            public: whether anybody may read it without a login
            bucketfs_name: bfsdefault, which is the only BucketFS
            read_password: the password of the login r, which reads
            write_password: the password of the login w, which reads, uploads and deletes
        """
    def bucketfs_info(
        self, *,
        bucketfs_name: str | None = ...,
    ) -> R:
        """
        Show the buckets, and the port for BucketFS clients. `https_port` is that of the master's
        `files.listen`, or 0 if it has none. Passwords are never shown.

        Args:
            bucketfs_name: bfsdefault, which is the only BucketFS
        """
    def bucketfs_list(
        self,
    ) -> R:
        """
        List the BucketFS services. There is always one, bfsdefault.
        """
    def cert_info(
        self,
    ) -> R:
        """
        Show the certificates in use. Returns the subject, names, validity and fingerprint of three
        certificates: the one that clients see, this node's own, and the cluster's CA certificate.
        `node_info` reports when another node's certificate expires. `cluster_key` has the `number`
        of the key in use, and what an older key can still decrypt or derive: `old_secrets` and
        `old_tokens`. `rotation` has the `state` of `cert_rotate`, and in `ca` what clients must
        trust.
        """
    def cert_rotate(
        self, *,
        step: str,
    ) -> R:
        """
        Replace the cluster's CA, one step at a time. `prepare` makes a new CA, and accepts client
        certificates of both. Give every client the returned `ca` before `switch`, which lets the
        new CA sign the nodes' certificates. `finish` deletes the old CA and its key. `back` reverts
        `switch`, or else `prepare`. Returns `{state, ca, pending}`, where `pending` has the offline
        nodes. They follow when they return.

        Args:
            step: prepare, switch, finish or back ["prepare", "switch", "finish", "back"]
        """
    def cert_update(
        self, *,
        key: str,
        cert: str,
        ca: str | None = ...,
        verify_cert: bool | None = ...,
        force: bool | None = ...,
    ) -> R:
        """
        Replace the certificate that clients see. Fails unless the key matches the certificate, the
        certificate is valid now, its chain verifies, and it covers every node's advertised address.
        Intermediate certificates in `ca` are also sent to clients. All nodes then use the
        certificate for new connections. Open connections stay, unless the issuer changes: then each
        ends after its running or next call. The key is encrypted and never shown. Connections
        between nodes always use the cluster's own certificates. Returns the details of the
        certificate.

        Args:
            key: the private key, in PEM format
            cert: the certificate followed by its chain, if any, in PEM format
            ca: the CA certificate that the chain leads to, in PEM format; the present one stays for
                client certificates unless you give null
            verify_cert: whether the chain must verify (default: true)
            force: accept the certificate even if it does not cover every node's address (default:
                false)
        """
    def clock_accept(
        self,
    ) -> R:
        """
        Accept the master's wall clock as correct. The master's wall clock is suspect if it differs
        by more than 60 s from the median of the voters' clocks or, with fewer than 3 voters, if it
        jumped by that much while the daemon was running. Certificates are not renewed while it is
        suspect. Run this job if that clock is correct and the others are wrong, or if the jump was
        intended. The clock is then trusted until it moves by another 60 s, or until it becomes
        correct and then deviates again. `/health` reports which node's clock is suspect. To accept
        another node's clock, make that node the master first, although it is better to correct the
        clock. Returns `{node, off_s}`.
        """
    def cluster_apply(
        self, *,
        definition: Mapping[str, Any],
        secrets: Mapping[str, Any] | None = ...,
        prune: bool | None = ...,
    ) -> R:
        """
        Make the cluster match a definition. Changes all entries in one revision, or none. An entry
        has the parameters of the job that creates it, and replaces the stored one. Passwords,
        tokens, holds, pins and pauses stay. An equal definition changes nothing. Returns
        `{changes}`, and the permits that it has `issued` and `revoked`. A permit covers a
        definition that has a `name`, and only values and schemas within its paths.

        Args:
            definition: a map of sections, as cluster_export returns it
            secrets: the secret for each `{$secret: NAME}`, by name; a stored secret stays if its
                name is absent
            prune: also remove what has left the definition. Without a `name`, that is each unlisted
                entry of the listed sections, except `values` (default: false)
        """
    def cluster_diff(
        self, *,
        definition: Mapping[str, Any],
        secrets: Mapping[str, Any] | None = ...,
        prune: bool | None = ...,
    ) -> R:
        """
        Compare a definition with the cluster. Returns `{changes}`: the diff that `cluster_apply`
        would make. It fails where that job would fail, but shows a missing secret as a change. A
        value that was set by hand has `set_by: {user, job, reason}`. If a rollout would fail, it
        warns and adds `failing_templates`. A permit allows it only without `secrets`.

        Args:
            definition: a map of sections, as cluster_export returns it
            secrets: the secret for each `{$secret: NAME}`, by name; a stored secret stays if its
                name is absent
            prune: also remove what has left the definition. Without a `name`, that is each unlisted
                entry of the listed sections, except `values` (default: false)
        """
    def cluster_export(
        self, *,
        name: str | None = ...,
        paths: Sequence[Any] | None = ...,
    ) -> R:
        """
        Describe the cluster as a definition. Returns the settings, groups, users, schemas, values,
        credentials, programs, profiles, advice, devices, templates, feeds, schedules and permits,
        without defaults and operating state. Each secret is `{$secret: PATH}`. A permit with
        cluster_diff exports its own values and schemas, and an owner's service users.

        Args:
            name: the definition's `name`, by which the cluster knows what it has applied
            paths: export only the values at these paths, or none for [] (default: all)
        """
    def cluster_freeze_add(
        self, *,
        name: str,
        paths: Sequence[Any] | None = ...,
        only: bool | None = ...,
        jobs: Sequence[Any] | None = ...,
        for_s: int | str | None = ...,
        until: str | None = ...,
        from_: str | None = ...,
        group: str | None = ...,
    ) -> R:
        """
        Freeze paths or jobs for a time. A job that begins during the freeze is declined if it is in
        `jobs`, or changes a value in `paths`. The freeze also covers what a template reads with
        those paths in the same `app/NAME`. Undo, rollback and revert pass, unless they bring back
        what was taken back before the freeze. This job needs a reason, which everybody can read. A
        freeze of this name that has not ended keeps each field that you do not give, and null
        resets one. The job waits for changes of `paths` that are under way, and returns `{name,
        from, until, paths}`.

        Args:
            name: the freeze's name
            paths: the frozen paths, in app or templates
            only: do not add the paths that templates read with `paths`, such as a service's
                defaults
            jobs: the frozen jobs: those of plug-ins, and those that act on databases, devices,
                files or nodes
            for_s: the seconds for which the freeze lasts, at most 90 days
            until: the end, such as 2027-01-11T09:00:00+01:00, in place of `for_s`
            from_: the beginning (default: now)
            group: the group that may override the freeze, beside the administrators
        """
    def cluster_freeze_list(
        self,
    ) -> R:
        """
        List the change freezes. Returns `[{name, by, reason, from, until, active, paths, jobs,
        group, overrides}]`. Administrators and auditors get all `paths`, and others those that
        overlap their permits. `overrides` has those that still hold, as `{user, until, job}`.
        """
    def cluster_freeze_override(
        self, *,
        name: str,
        for_s: int | str | None = ...,
        username: str | None = ...,
    ) -> R:
        """
        Let one user pass a freeze for a time. Administrators and the freeze's `group` may run this
        job, with a reason. The override also covers the user's tokens. Rights and approvals still
        apply. Returns `{name, user, until}`.

        Args:
            name: the freeze's name
            for_s: the seconds for which the user passes, at most a day (default: 3600)
            username: the user who passes, such as a pipeline (default: you)
        """
    def cluster_freeze_remove(
        self, *,
        name: str,
    ) -> R:
        """
        End a freeze before its time. The jobs that the freeze has declined do not run again.

        Args:
            name: the freeze's name
        """
    def cluster_info(
        self,
    ) -> R:
        """
        Show the cluster's master, nodes, revision and health. Returns `{name, id, incarnation,
        feature_level, master, term, revision, members, health, versions, survives, even_voters}`.
        `members` gives each node's role (voter or learner), and `versions` gives each node's
        version if it is known. `survives` is the number of voters that may fail, whichever they
        are. `even_voters` is true if the number of voters is even. An even number tolerates no more
        failures than one voter fewer, so use it only temporarily. `last_backup` is `{time, node}`
        of the newest `tiebeamd backup` on a node that is online, or null. `node_problems` lists the
        problems that the other nodes report about themselves. `unconfirmed` lists the changes that
        wait for `config_confirm`, as `{job, name, user, paths, confirm_by, remaining_s}`. `freezes`
        lists the active change freezes, as `{name, by, reason, until}`, and is absent without any.
        """
    def cluster_key_rotate(
        self,
    ) -> R:
        """
        Replace the key that encrypts secrets and signs sessions. Sessions, unused join tokens and
        one-time secrets are revoked, also your own session. API tokens stay valid, and stored
        secrets keep their old key: `cert_info` lists both. Returns `{number, pending}`: the new
        key's number, and the offline nodes, which fetch the key when they return.
        """
    def command_run(
        self, *,
        argv: Sequence[Any],
        nodes: int | str | Sequence[Any] | None = ...,
        user: str | None = ...,
        cwd: str | None = ...,
        env: Mapping[str, Any] | None = ...,
        env_public: Sequence[Any] | None = ...,
        stdin: str | None = ...,
        timeout_s: int | str | None = ...,
        output_bytes_max: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        leave: bool | None = ...,
    ) -> R:
        """
        Run a program on nodes. Runs `argv` on each node, never through a shell, and waits for it to
        end. Each node's settings file must list the program in `exec.allow` and the user in
        `exec.users`. With `batch`, the nodes run in groups, one after another, and no further group
        starts after a failure, unless `stop_after_failures` says so. The job waits up to
        `timeout_s` for an offline node. Unless `leave` is given, processes that outlive the program
        are terminated and listed in a warning. Returns `{node: {result, status, output,
        output_bytes, truncated}}`. A node that was not reached has the result `not_run`. If any
        node fails, the job fails and its message names the node. `env` and `stdin` are recorded
        only as salted hashes. Their values are withheld from the output, except for words such as
        `true`, short numbers, and the variables in `env_public`. `argv` is recorded in plaintext,
        so pass secrets through `stdin`. A program cannot gain privileges (`sudo` fails), so use
        `user: root` instead.

        Args:
            argv: the full path of the program, followed by its arguments
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            user: the operating system user to run as (default: the first in exec.users)
            cwd: the full path of the working directory
            env: variables to add to a clean environment, with string values
            env_public: the names of variables in env whose values are not secret
            stdin: the standard input of the program
            timeout_s: the time limit per node in seconds, 1 to 86400 (default: 300)
            output_bytes_max: how many bytes of output to keep per node, or 0 to keep none
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
            leave: leave processes running that outlive the program, instead of terminating them
        """
    def config_blame(
        self, *,
        path: str,
    ) -> R:
        """
        Show which job last wrote each value. Returns `{path: {revision, job, user, time}}` for each
        value at or below `path`. Values from revision 1 were created by `init` and have no job. For
        a revision that is no longer in the history, only the number is known.

        Args:
            path: the path to show, such as app/web, or an empty string for everything
        """
    def config_change(
        self, *,
        set: Mapping[str, Any] | None = ...,
        delete: Sequence[Any] | None = ...,
        expect: Mapping[str, Any] | None = ...,
        secrets: Sequence[Any] | None = ...,
        plain: Sequence[Any] | None = ...,
        recheck: bool | None = ...,
        remove_secrets: bool | None = ...,
        as_text: bool | None = ...,
    ) -> R:
        """
        Set and delete several values in one revision. Makes all of these changes below `app`, or
        none. The job ends in `conflict` if a path of `expect` has another revision, and names each
        such path. Written paths may not overlap. Schemas check only the result. One permit must
        allow `config_set` for the paths of `set`, `config_delete` for `delete`, and `config_get`
        for `expect`. Returns the diff.

        Args:
            set: the new value of each path
            delete: the paths to delete
            expect: for each path, the expected revision of the last change at or below it, or 0 if
                the path must not exist
            secrets: the paths among these values that are secrets; they are encrypted, now and from
                now on
            plain: the paths among these values that only look like secrets; they are stored in
                clear, now and from now on
            recheck: refuse a new likely secret also at a path that an earlier call has named in
                `plain`
            remove_secrets: let a value that replaces a map remove the secrets that it lacks
            as_text: treat the values as the texts of keys of Consul's API, as `config_set` does.
                They may then overlap the paths of `delete`, which go first
        """
    def config_confirm(
        self, *,
        job_id: str,
    ) -> R:
        """
        Keep a change that was made with `confirm_within_s`. Only the change's user, its team and
        `exaadm` can confirm it. The job fails if the change is already confirmed or reverted.

        Args:
            job_id: the job that made the change
        """
    def config_delete(
        self, *,
        path: str,
        expect_revision: int | str | None = ...,
        match: str | None = ...,
    ) -> R:
        """
        Delete a path from the `app` section of the configuration. Deletes the value at `path` and
        everything below it. `app` itself remains as an empty map. If the path does not exist, the
        job changes nothing and gives a warning. With `expect_revision`, the job ends in `conflict`
        unless the last change at or below the path was in that revision. `config_undo` restores
        what was deleted. Returns the diff.

        Args:
            path: the path to delete, below `app`, such as app/web/port
            expect_revision: the expected revision of the last change at or below the path
            match: which keys of Consul's API to delete: `key` is a value that is no map, `below` is
                all in the map, and `prefix` is all whose path begins with this text
        """
    def config_diff(
        self, *,
        from_: int | str,
        to: int | str | None = ...,
        path: str | None = ...,
    ) -> R:
        """
        Show what changed between two revisions. Returns the changes from revision `from` to
        revision `to` as a list of `{op, path, old, value}`. `op` is add, remove or replace. A map
        that was added or removed is a single entry. A secret is shown as a salted hash.

        Args:
            from_: the earlier revision
            to: the later revision (default: the newest)
            path: compare only this path, such as app/web (default: everything)
        """
    def config_get(
        self, *,
        path: str | None = ...,
        revision: int | str | None = ...,
        reveal: bool | None = ...,
        depth: int | str | None = ...,
        paths: Sequence[Any] | None = ...,
        origin: bool | None = ...,
        after: str | None = ...,
        find: str | None = ...,
        bytes_max: int | str | None = ...,
    ) -> R:
        """
        Show the configuration or a part of it. Returns the value at `path`, or the whole
        configuration, as it is now or as it was at `revision`. A secret appears as `{"secret":
        "sha256:…"}`. This is a salted hash that changes when the secret changes and reveals nothing
        else. Password hashes are not in the configuration. Each of `paths` may have its own permit,
        so no team shares such a job.

        Args:
            path: the path to show, such as app/web (default: everything)
            revision: a revision that is still kept (default: the newest)
            reveal: return the secrets below `app` in clear; only job_exec does so (default: false)
            depth: return the maps this many levels below `path` empty (default: return everything)
            paths: several paths to merge, in place of `path`: a later one wins, and null removes a
                key
            origin: with `paths`: return `[{key, value, from}]`, which has each value's path
                (default: false)
            after: return only one piece of the map: the values that follow this path, in the order
                of keys. Begin with `path` itself, go on with each piece's last path, and end at an
                empty piece
            find: return only the keys whose name or value has this text, in any case: the first 200
                of each
            bytes_max: fail if a map has more bytes than this, from 512 KiB to the default of 8 MiB
        """
    def config_log(
        self, *,
        path: str | None = ...,
        since: int | str | datetime | None = ...,
        limit: int | str | None = ...,
        values: bool | None = ...,
        before: int | str | None = ...,
        details: bool | None = ...,
        bookkeeping: bool | None = ...,
    ) -> R:
        """
        List configuration changes, newest first. Returns a list of `{revision, time, user, job,
        name, reason, summary}`. With `path`, it lists only changes at, above or below that path.
        Revision 1 was created by `init`. Pass an entry's `job` to `job_info` to see the whole
        record, or use `config_diff` to see the whole change.

        Args:
            path: list only changes to this path, such as app/web
            since: the earliest revision to list, or an RFC 3339 time
            limit: the maximum number of entries, 1 to 1000 (default: 50)
            values: include old and new values in each summary (default: false)
            before: list only revisions before this one
            details: like `values`, but maps are named and not quoted as JSON (default: false)
            bookkeeping: also list changes that only track a job's work, such as its holds (default:
                true)
        """
    def config_merge(
        self, *,
        path: str,
        value: Mapping[str, Any],
        expect_revision: int | str | None = ...,
        nulls: str | None = ...,
        secrets: Sequence[Any] | None = ...,
        plain: Sequence[Any] | None = ...,
        recheck: bool | None = ...,
        remove_secrets: bool | None = ...,
    ) -> R:
        """
        Merge a map into the `app` section of the configuration. Follows RFC 7396: maps are merged,
        `null` removes a key, and any other value replaces the existing one. Keys that the map does
        not name are unchanged, including secrets. With `expect_revision`, the job ends in
        `conflict` unless the last change at or below the path was in that revision (0 means that
        the path must not exist). With `nulls: keep`, a null is stored like any other value, as in
        an imported file. Returns the diff.

        Args:
            path: the path to merge into, below `app`, such as app/web
            value: the map to merge, in which a null value removes its key
            expect_revision: the expected revision of the last change at or below the path, or 0 if
                the path must not exist
            nulls: what a null does: `remove` removes the key, and `keep` stores the null as a value
            secrets: the paths among these values that are secrets; they are encrypted, now and from
                now on
            plain: the paths among these values that only look like secrets; they are stored in
                clear, now and from now on
            recheck: refuse a new likely secret also at a path that an earlier call has named in
                `plain`
            remove_secrets: let a value that replaces a map remove the secrets that it lacks
        """
    def config_move(
        self, *,
        from_: str,
        to: str,
    ) -> R:
        """
        Rename a value or a subtree, with its secrets. Moves what is at `from` to `to` in one
        revision, with the schemas at and below `from`. A secret stays one, and must pass the
        schemas of its new path. Permits stay where they are. One permit must allow `config_get` and
        `config_delete` for `from`, and `config_set` for `to`, and only an administrator moves a
        schema with rules. Returns the diff.

        Args:
            from_: the path to rename, below `app`
            to: its new path, which must not exist yet
        """
    def config_promote(
        self, *,
        revision: int | str,
        from_: str,
        to: str,
        skip_secrets: bool | None = ...,
        force: bool | None = ...,
        secrets: Sequence[Any] | None = ...,
        plain: Sequence[Any] | None = ...,
        recheck: bool | None = ...,
        job_id: str | None = ...,
        set: Sequence[Any] | None = ...,
        delete: Sequence[Any] | None = ...,
    ) -> R:
        """
        Make a change again at another path, as from staging in production. Changes in `to` only
        what `revision` has changed in `from`. A move renames the target's own value, and no secret
        is copied. The job is declined if the source no longer has the change, or if it would
        replace a list, map or renamed value of the target's own. Any permits must allow
        `config_get` and `config_log` for `from`. The target is judged as by `config_change`.
        Returns the diff.

        Args:
            revision: the revision whose change is made again, as listed by config_log
            from_: the path within which that whole change lies, such as app/chat/staging
            to: the path that gets the same change; it must exist
            skip_secrets: leave out the change's secrets, and promote the rest (default: false)
            force: also write a value that the source no longer has, and replace the target's own
                list, map or renamed value (default: false)
            secrets: the paths among these values that are secrets; they are encrypted, now and from
                now on
            plain: the paths among these values that only look like secrets; they are stored in
                clear, now and from now on
            recheck: refuse a new likely secret also at a path that an earlier call has named in
                `plain`
            job_id: the job that made `revision`; the master fills this in
            set: the paths of the target that may get a value; the master fills this in
            delete: the paths of the target that may be deleted; the master fills this in
        """
    def config_revert(
        self, *,
        job_id: str,
    ) -> R:
        """
        Revert a change that waits for its confirmation. Makes a new revision with the old values,
        including secrets. Whoever may confirm the change, or undo all its paths, can revert it, and
        the master does so when the time is over. A path that has changed since is left as it is,
        with a warning. A change that is reverted already is no error. Returns the diff.

        Args:
            job_id: the job that made the change
        """
    def config_rollback(
        self, *,
        revision: int | str,
        path: str | None = ...,
        secrets: bool | None = ...,
        strict: bool | None = ...,
    ) -> R:
        """
        Create a new revision with the content of an old one. Restores the configuration, or only
        `path`, to its state at `revision`. The revisions in between stay in the history. Below
        `app` it restores every value and secret, or changes nothing. Marks of secrets stay.
        Passwords, keys, tokens and login rights of users that were removed are never restored, so a
        restored user cannot log in until you run `user_modify` and `user_passwd`. Nodes, devices,
        permits and the cluster's identity are not changed. A section is restored only if the caller
        may use that section's jobs. The warnings list what was left out. Use `dry_run` to see the
        diff first. Returns the diff.

        Args:
            revision: the revision to restore, as listed by config_log
            path: restore only this path, such as app/web, users/alice or settings
            secrets: whether the old secrets below `app` return too; they are kept for 30 days
                (default: true)
            strict: decline the job and change nothing if an item would be left out (default: false)
        """
    def config_schema_set(
        self, *,
        path: str,
        schema: Any | None = ...,
        secrets: Sequence[Any] | None = ...,
    ) -> R:
        """
        Set the schema for a path in the `app` section. Stores a JSON Schema (draft 2020-12) for the
        value at `path`. From then on, changes that violate the schema are refused. `null` removes
        the schema. The job is refused if the current value violates it. `"secret": true` (or
        `"writeOnly": true`) marks a value as secret: it is validated and encrypted when it is set,
        and is shown as a salted hash. These marks are read at the top level of the schema and below
        `properties` and `additionalProperties`. A mark outlasts its schema, and only `"secret":
        false` removes it. To mark a path that has a value in clear, give `config_set` a new value
        with `secrets`. Returns the diff.

        Args:
            path: the path that the schema applies to, below `app`, such as app/web
            schema: a JSON Schema, or null to remove the current one
            secrets: paths at or below `path` to mark as secret; the present schemas keep their
                other rules
        """
    def config_set(
        self, *,
        path: str,
        value: Any,
        expect_revision: int | str | None = ...,
        secrets: Sequence[Any] | None = ...,
        plain: Sequence[Any] | None = ...,
        recheck: bool | None = ...,
        remove_secrets: bool | None = ...,
        forget_old: bool | None = ...,
        as_text: bool | None = ...,
    ) -> R:
        """
        Set a value in the `app` section of the configuration. Replaces the value at `path` and
        creates any missing parent maps. With `expect_revision`, the job ends in `conflict` unless
        the last change at or below the path was in that revision (0 means that the path must not
        exist). A value is encrypted if its path is in `secrets`, is marked as secret, or has a
        secret. A new value that looks like a secret is refused unless it is encrypted or `plain`. A
        secret is left unchanged if you pass the salted hash that `config_get` shows. A map that
        lacks a stored secret is refused without `remove_secrets`. Returns the diff.

        Args:
            path: the path to set, below `app`, such as app/web/port
            value: any value: 80, true, a string, a list or a map
            expect_revision: the expected revision of the last change at or below the path, or 0 if
                the path must not exist
            secrets: the paths among these values that are secrets; they are encrypted, now and from
                now on
            plain: the paths among these values that only look like secrets; they are stored in
                clear, now and from now on
            recheck: refuse a new likely secret also at a path that an earlier call has named in
                `plain`
            remove_secrets: let a value that replaces a map remove the secrets that it lacks
            forget_old: keep none of the old secrets of this path, so that no undo brings a leaked
                one back
            as_text: treat `value` as the text of a key of Consul's API: it replaces no map, and is
                stored as a number, a boolean or a list if the schema or the old value has that type
        """
    def config_undo(
        self, *,
        revision: int | str,
        strict: bool | None = ...,
        secrets: bool | None = ...,
    ) -> R:
        """
        Undo one revision and keep later changes. Restores each path that the revision changed to
        its previous value. If one of those paths has changed again since, the job ends in
        `conflict` and changes nothing. It restores templates, what `config_rollback` restores, and
        the permits that a definition has issued or revoked. Permits take an administrator. The
        warnings list all other items, and it fails if it can restore nothing. Nodes and the
        cluster's identity are not changed. Use `dry_run` to see the diff first. Returns the diff.

        Args:
            revision: the revision to undo, as listed by config_log
            strict: fail and change nothing if an item cannot be restored (default: false)
            secrets: whether the old secrets below `app` return too; they are kept for 30 days
                (default: true)
        """
    def config_wait(
        self, *,
        revision: int | str,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
    ) -> R:
        """
        Wait until nodes have published a revision. A change is committed before every node has
        written its file `config/cluster.yaml`. This job waits for that file, which matters to
        programs that read it. Returns `{published: [node], pending: [node]}`. If a node has not
        published the revision after `timeout_s` seconds, the outcome is `timeout`.

        Args:
            revision: the revision to wait for, as returned in result_revision
            nodes: the nodes to wait for (default: all)
            timeout_s: seconds to wait, 1 to 3600 (default: 30)
        """
    def credential_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Delete a credential for BMCs, ssh or programs. Fails if a device, profile or program refers
        to the credential. A rollback cannot restore the secret.

        Args:
            name: the name of the credential
        """
    def credential_set(
        self, *,
        name: str,
        user: str,
        secret: str,
        ipmi: bool | None = ...,
    ) -> R:
        """
        Store a credential for BMCs, ssh or programs. The secret is encrypted before it is logged,
        and no job shows it again. Nodes try an updated credential immediately, even on BMCs that
        denied the old one.

        Args:
            name: the name that devices and profiles use
            user: the user on the BMC or device
            secret: a password, or a private key for ssh
            ipmi: allow use with IPMI, where passwords can be guessed (default: as before, or false)
        """
    def db_add_reserve_nodes(
        self, *,
        db_name: str,
        node_list: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Add reserve nodes to a database. A reserve has no copy of the data. It takes the place of an
        active node that is suspended, or that has been offline for `volume_move_delay`. The job
        checks each node, and creates the volume's directory there. Give clients the new `connect`
        of `db_info`.

        Args:
            db_name: the database's name
            node_list: the nodes
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_backup_abort(
        self, *,
        db_name: str,
    ) -> R:
        """
        Cancel a database's running backup. Ends when the backup has stopped. The next backup
        removes its files.

        Args:
            db_name: the database's name
        """
    def db_backup_add_schedule(
        self, *,
        db_name: str,
        backup_name: str,
        backup_volume_name: str | None = ...,
        backup_volume_id: int | str | None = ...,
        level: int | str,
        expire: int | str | None = ...,
        minute: int | str | None = ...,
        hour: int | str | None = ...,
        day: int | str | None = ...,
        month: int | str | None = ...,
        weekday: int | str | None = ...,
        zone: str | None = ...,
        enabled: bool | None = ...,
    ) -> R:
        """
        Back a database up by a schedule. The backups run as jobs of yours, and `schedule_list`
        shows them. All schedules of a database use one remote volume. Returns `{next}`, the first
        due time.

        Args:
            db_name: the database's name
            backup_name: the schedule's name
            backup_volume_name: the remote volume
            backup_volume_id: the remote volume's number
            level: 0: everything; 1: the changes since the last full backup; 2 to 9: since the last
                backup
            expire: how long the backup is kept, such as 1w 3d; m is 30 days (default: for ever)
            minute: as in cron (at first: 0)
            hour: as in cron (at first: *)
            day: as in cron (at first: *)
            month: as in cron (at first: *)
            weekday: as in cron; 0 is Sunday (at first: *)
            zone: a time zone such as Europe/Berlin (default: UTC)
            enabled: false pauses the schedule
        """
    def db_backup_change_expiration(
        self, *,
        backup_volume_name: str | None = ...,
        backup_volume_id: int | str | None = ...,
        backup_files: str,
        expire_time: int | str,
    ) -> R:
        """
        Change when backups expire. A backup that has expired is removed by the database's next
        backup.

        Args:
            backup_volume_name: the remote volume
            backup_volume_id: the remote volume's number
            backup_files: the start of the backups' `path`, such as shop/id_7/level_0
            expire_time: a time in UTC such as 2027-05-14 05:00:00, a duration, or empty for never
        """
    def db_backup_list(
        self, *,
        db_name: str,
        show_foreign: bool | None = ...,
    ) -> R:
        """
        List the backups of a database. Reads all remote volumes, so it also finds the backups of
        another cluster. Returns `[{bid, dependencies, error, expire, expired, id, level, path,
        system, timestamp, ts, usable, usage, volume}]`, oldest first. `error` is true if a page has
        a wrong checksum. Times are in UTC.

        Args:
            db_name: the database's name
            show_foreign: those of other databases too
        """
    def db_backup_modify_schedule(
        self, *,
        db_name: str,
        backup_name: str,
        backup_volume_name: str | None = ...,
        backup_volume_id: int | str | None = ...,
        level: int | str | None = ...,
        expire: int | str | None = ...,
        minute: int | str | None = ...,
        hour: int | str | None = ...,
        day: int | str | None = ...,
        month: int | str | None = ...,
        weekday: int | str | None = ...,
        zone: str | None = ...,
        enabled: bool | None = ...,
    ) -> R:
        """
        Change a backup schedule. What you leave out stays. The backups then run as jobs of yours.

        Args:
            db_name: the database's name
            backup_name: the schedule's name
            backup_volume_name: the remote volume
            backup_volume_id: the remote volume's number
            level: 0: everything; 1: the changes since the last full backup; 2 to 9: since the last
                backup
            expire: how long the backup is kept, such as 1w 3d; m is 30 days (default: for ever)
            minute: as in cron (at first: 0)
            hour: as in cron (at first: *)
            day: as in cron (at first: *)
            month: as in cron (at first: *)
            weekday: as in cron; 0 is Sunday (at first: *)
            zone: a time zone such as Europe/Berlin (default: UTC)
            enabled: false pauses the schedule
        """
    def db_backup_progress(
        self, *,
        db_name: str,
    ) -> R:
        """
        Show the progress of a database's running backup. Returns `{Comment, Progress, Type}`.
        `Progress` is the percentage that is copied. `Type` is `Backup`, or `None` if no backup
        runs.

        Args:
            db_name: the database's name
        """
    def db_backup_remove_schedule(
        self, *,
        db_name: str,
        backup_name: str,
    ) -> R:
        """
        Remove a backup schedule. The backups stay, and the database goes on archiving its WAL.

        Args:
            db_name: the database's name
            backup_name: the schedule's name
        """
    def db_backup_start(
        self, *,
        db_name: str,
        backup_volume_name: str | None = ...,
        backup_volume_id: int | str | None = ...,
        level: int | str,
        expire: int | str | None = ...,
        expire_time: int | str | None = ...,
        renew: bool | None = ...,
    ) -> R:
        """
        Back a running database up to a remote volume. The first backup is full, and from then on
        the database archives its WAL to that volume. The job then removes the backups that have
        expired and are not needed. The newest backup without damage always stays. Returns `{id}`
        when the backup is done.

        Args:
            db_name: the database's name
            backup_volume_name: the remote volume
            backup_volume_id: the remote volume's number
            level: 0: everything; 1: the changes since the last full backup; 2 to 9: since the last
                backup
            expire: how long the backup is kept, such as 1w 3d; m is 30 days (default: for ever)
            expire_time: the same as `expire`
            renew: as in the master's own backups: remove no expired one, and take the lifetime of
                the last full one in place of `expire` (default: false)
        """
    def db_backups_delete(
        self, *,
        db_name: str,
        backup_list: Sequence[Any],
        force: bool | None = ...,
    ) -> R:
        """
        Delete backups of a database. Also removes the WAL that only they need. This cannot be
        undone. The job is declined for a backup that another one builds on, and for the last backup
        of the archive that is in use.

        Args:
            db_name: the database's name
            backup_list: the ids from db_backup_list
            force: also those of an earlier or another cluster's database of this name
        """
    def db_configure(
        self, *,
        db_name: str,
        params: Sequence[Any] | None = ...,
        params_add: Sequence[Any] | None = ...,
        params_delete: Sequence[Any] | None = ...,
        mem_size: int | str | None = ...,
        port: int | str | None = ...,
        password: str | None = ...,
        strict: bool | None = ...,
        volume_move_delay: int | str | None = ...,
        owner: Sequence[Any] | None = ...,
        restart: bool | None = ...,
        version: int | str | None = ...,
        force: bool | None = ...,
        timeout: int | str | None = ...,
        access: Sequence[Any] | None = ...,
        monitoring: bool | None = ...,
        new_superuser_password: bool | None = ...,
    ) -> R:
        """
        Change a database's parameters, memory, port, access, password or version. PostgreSQL checks
        the new values first, and a wrong one changes nothing. Running instances load the change at
        once. Returns `{pending_restart}`, the names of the parameters that wait for `db_restart`. A
        dry run makes all checks. With `version` it runs `pg_upgrade --check`, also on a running
        database, and returns `{from, to, check, needs}`.

        Args:
            db_name: the database's name
            params: all parameters, as name=value
            params_add: parameters to set, as name=value
            params_delete: names of parameters to remove
            mem_size: the memory of each instance
            port: the port; the database must be stopped
            password: admin's password; the database must run
            strict: commits wait while there is no standby
            volume_move_delay: seconds for which a node is offline before a reserve replaces it
            owner: a user id and a group id, which are only recorded
            restart: restart as db_restart does, if a parameter needs it (default: false)
            version: a newer major version of PostgreSQL; the database must be stopped
            force: with `version`: upgrade although that disables subscriptions (default: false)
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
            access: who may connect, as lines of pg_hba.conf such as `hostssl shop app 10.1.0.0/16
                scram-sha-256`; [] admits every role with TLS and SCRAM
            monitoring: give admin the roles pg_monitor and pg_signal_backend, or take them
            new_superuser_password: replace the password of the superuser `tiebeam`; the database
                must run (default: false)
        """
    def db_create(
        self, *,
        db_name: str,
        data_volume_name: str | None = ...,
        data_volume_id: int | str | None = ...,
        nodes: int | str | Sequence[Any],
        num_active_nodes: int | str,
        mem_size: int | str,
        version: int | str | None = ...,
        port: int | str | None = ...,
        params: Sequence[Any] | None = ...,
        locale: str | None = ...,
        password: str | None = ...,
        strict: bool | None = ...,
        auto_start: bool | None = ...,
        volume_move_delay: int | str | None = ...,
        owner: Sequence[Any] | None = ...,
        cluster: Any | None = ...,
        enable_auditing: Any | None = ...,
        access: Sequence[Any] | None = ...,
        monitoring: bool | None = ...,
    ) -> R:
        """
        Create a PostgreSQL database. Checks every node before it creates anything, and ends when
        the database takes writes and all standbys have caught up. Returns `{connect, password,
        port, version}`. `connect` is the URI for the role `admin`. `password` is shown only to the
        caller and only for a few minutes, and is null if you gave one.

        Args:
            db_name: up to 63 letters, digits, _ and -
            data_volume_name: the volume for the data
            data_volume_id: the volume's id
            nodes: the active nodes, then the reserves; the first node is the first primary
            num_active_nodes: the number of instances, 1 to 5
            mem_size: the memory of each instance, such as 16 GiB; a quarter is shared_buffers
            version: PostgreSQL's major version (default: the newest that all nodes have)
            port: the port (default: the first free from 8563)
            params: PostgreSQL's parameters, as name=value
            locale: the locale for sorting and for case, such as de_DE.utf8 (default: the order of
                C, and the letters of C.utf8)
            password: admin's password (default: a new one)
            strict: commits wait while there is no standby (default: false)
            auto_start: start the database (default: true)
            volume_move_delay: seconds for which a node is offline before a reserve replaces it
                (default: 600)
            owner: a user id and a group id, which are only recorded (default: [500, 500])
            cluster: accepted for ConfD's scripts, and ignored with a warning
            enable_auditing: accepted for ConfD's scripts, and ignored with a warning
            access: who may connect, as lines of pg_hba.conf such as `hostssl shop app 10.1.0.0/16
                scram-sha-256`; [] admits every role with TLS and SCRAM
            monitoring: give admin the roles pg_monitor and pg_signal_backend, or take them
        """
    def db_delete(
        self, *,
        db_name: str,
        force: bool | None = ...,
    ) -> R:
        """
        Delete a stopped database with its data. Removes every instance's directory and the backup
        schedules, but no backup. This cannot be undone. An offline node keeps its directory, and
        lists it under `problems` when it is back.

        Args:
            db_name: the database's name
            force: also if db_stop could not reach every instance, or if the database is held
                (default: false)
        """
    def db_enlarge(
        self, *,
        db_name: str,
        num_new_nodes: int | str,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Make reserve nodes of a database active. Each new node copies the primary, and becomes a
        standby. The job ends when all have caught up.

        Args:
            db_name: the database's name
            num_new_nodes: the number of reserves to take
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_failover(
        self, *,
        db_name: str,
        force: bool | None = ...,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Elect a database's primary anew. Ends all sessions. The instance with the newest data wins,
        which may be the old primary. The job is declined if an instance that may have the newest
        commits is missing. After `tiebeamd recover` or `restore`, this job releases the held
        database and starts it. Returns `{from, to}`.

        Args:
            db_name: the database's name
            force: elect among the instances that report within 10 s; this can lose commits, and all
                other instances are set aside and copied anew (default: false)
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_import(
        self, *,
        db_name: str,
        source: str,
        credential: str,
        authority: str | None = ...,
        finish: bool | None = ...,
        abort: bool | None = ...,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Copy a running PostgreSQL server into a stopped database. The first call copies the source.
        Each call catches up, and returns `{behind}`. With `finish`, the job follows the source
        until you have shut it down, starts the database, and returns `{until}`, the position of the
        source's last record. Only a replication slot is created on the source. A database without
        `access` gets rules that reject the source's superusers. A dry run lists all obstacles.

        Args:
            db_name: the database's name
            source: the primary to copy, as HOST or HOST:PORT
            credential: the name of a credential_set, for a role with REPLICATION that may also run
                queries
            authority: the source's CA certificate, in PEM format (default: the source is not
                verified)
            finish: wait for the source's shutdown, and then start the database (default: false)
            abort: drop the copy, and its slot on the source (default: false)
            timeout: seconds to wait for the source's WAL, its shutdown or the instances (default:
                600)
        """
    def db_info(
        self, *,
        db_name: str,
    ) -> R:
        """
        Show a database, its instances and its problems. Returns ConfD's keys `name`, `state`,
        `connectible`, `connection string`, `info` (the problems), `nodes`, `persistent volume` and
        `config`. It adds `connect`, `primary`, `failover_ready`, `version`, `suspended`,
        `problems`, `pending_restart`, `last_backup` and `instances`, which are those of active and
        suspended nodes. Each has `node`, `name`, `role`, `timeline`, `lag_bytes` (WAL that it has
        not received), `unreplayed_bytes` (WAL that it has not replayed), `pid`, `folder` and the
        `version` that runs. A role is `primary`, `standby`, `starting`, `rebuilding`, `stopped`,
        `failed` or `offline`. `config.backups` has the backup schedules. If some are paused,
        `warning` says so.

        Args:
            db_name: the database's name
        """
    @overload
    def db_list(
        self: BuiltInJobs[JobResult],
    ) -> Result[list[str]]:
        """
        List the databases. Returns the names of the databases.
        """
    @overload
    def db_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]],
    ) -> Coroutine[Any, Any, Result[list[str]]]:
        """
        List the databases. Returns the names of the databases.
        """
    @overload
    def db_list(
        self: BuiltInJobs[Awaitable[JobResult]],
    ) -> Awaitable[Result[list[str]]]:
        """
        List the databases. Returns the names of the databases.
        """
    def db_remove_reserve_nodes(
        self, *,
        db_name: str,
        node_list: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Remove reserve or suspended nodes from a database. A node that has data of the database
        keeps it, and lists it under `problems`.

        Args:
            db_name: the database's name
            node_list: the nodes
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_reset(
        self, *,
        db_name: str,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Empty a stopped database. Nodes, port, parameters and the password that Tiebeam last gave to
        `admin` stay, and the database stays stopped. Each instance keeps its old data directory for
        7 days.

        Args:
            db_name: the database's name
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_restart(
        self, *,
        db_name: str,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Restart a database's instances, one at a time. Restarts each standby, and then switches
        over, which ends all sessions. A database without a standby restarts in place. If an
        instance does not start, the job stops there, and sets the pending parameters back to the
        values in force.

        Args:
            db_name: the database's name
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_restore(
        self, *,
        db_name: str,
        backup_id: str | None = ...,
        time: str | None = ...,
        from_: str | None = ...,
        archive_of: str | None = ...,
        restore_type: str | None = ...,
        force: bool | None = ...,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Restore a backup or a point in time into a stopped database. The backup may be of any
        database or cluster. The database keeps its name, nodes, parameters and the password of
        `admin`, and then starts. Each instance keeps its old data directory for 7 days, and a
        failure leaves it in use. Returns `{until}`, the time of the last commit that was restored.

        Args:
            db_name: the database's name
            backup_id: an id from db_backup_list
            time: a time with its zone, such as 2026-11-21T14:01:59+01:00, or latest
            from_: with `time`: the database whose backups are used (default: db_name)
            archive_of: with `time`: an id from db_backup_list; only the archive of that backup is
                used
            restore_type: ConfD's types all do the same
            force: also if db_stop could not reach every instance, if `latest` lacks the newest
                commits, or if the database is held and no instance has data (default: false)
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_resume_nodes(
        self, *,
        db_name: str,
        node_list: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Put suspended nodes of a database back into service. A node becomes active again if no
        reserve has taken its place. Otherwise it becomes a reserve.

        Args:
            db_name: the database's name
            node_list: the nodes
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_start(
        self, *,
        db_name: str,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Start a database. Ends when the database takes writes, at once if it does already. An
        offline node causes a warning, unless the election needs it.

        Args:
            db_name: the database's name
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    @overload
    def db_state(
        self: BuiltInJobs[JobResult], *,
        db_name: str,
    ) -> Result[str]:
        """
        Show whether a database runs. Returns `running` if the database takes writes, `startup` if
        it should but does not, `shutdown` while it stops, and `setup` when it is stopped.

        Args:
            db_name: the database's name
        """
    @overload
    def db_state(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        db_name: str,
    ) -> Coroutine[Any, Any, Result[str]]:
        """
        Show whether a database runs. Returns `running` if the database takes writes, `startup` if
        it should but does not, `shutdown` while it stops, and `setup` when it is stopped.

        Args:
            db_name: the database's name
        """
    @overload
    def db_state(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        db_name: str,
    ) -> Awaitable[Result[str]]:
        """
        Show whether a database runs. Returns `running` if the database takes writes, `startup` if
        it should but does not, `shutdown` while it stops, and `setup` when it is stopped.

        Args:
            db_name: the database's name
        """
    def db_stop(
        self, *,
        db_name: str,
        timeout: int | str | None = ...,
        force: bool | None = ...,
    ) -> R:
        """
        Stop a database. Stops the primary and then the standbys, which ends all sessions and
        empties unlogged tables. An offline node causes a warning, unless its instance could still
        acknowledge commits. Then the job waits for it.

        Args:
            db_name: the database's name
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
            force: skip the checkpoint; the next start replays the WAL (default: false)
        """
    def db_suspend_nodes(
        self, *,
        db_name: str,
        node_list: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Take nodes of a database out of service. A primary switches over first. Each instance stops
        and keeps its data, and a reserve takes its place if there is one. The job ends when that
        reserve has caught up. It is declined if a node would stay the primary.

        Args:
            db_name: the database's name
            node_list: the nodes
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def db_switchover(
        self, *,
        db_name: str,
        to: int | str | Sequence[Any] | None = ...,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Make a standby the primary of a database. Shuts the primary down cleanly, which ends its
        sessions, and starts it again as a standby. No commit is lost, whatever the redundancy. The
        job is declined unless the new primary streams, and fails if another instance wins. Returns
        `{from, to}`.

        Args:
            db_name: the database's name
            to: the node of the new primary (default: the standby with the least lag)
            timeout: seconds to wait for the instances; the change stays afterwards (default: 600)
        """
    def debug_collect(
        self, *,
        nodes: int | str | Sequence[Any] | None = ...,
        start_date: str | None = ...,
        end_date: str | None = ...,
        timeout: int | str | None = ...,
    ) -> R:
        """
        Collect diagnostic data in one archive. Writes one archive (tar, zstd) to `debug` in the
        master's data directory. The archive has a directory for each node, with the node's status,
        metrics and settings file, the last lines of its daemon's log, and its view of the
        configuration and of unfinished jobs. The master adds up to 4 MiB of job records from the
        period, newest first. The archive contains no secrets: records and configuration have salted
        hashes in their place, and keys are left out. The last five archives are kept. Returns
        `{file, node, bytes, nodes: {node: "ok" or why not}}`. If a node does not respond, the job
        fails and the archive is written without that node.

        Args:
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            start_date: the start of the period, such as 2026-11-20T06:00:00Z (default: one day ago)
            end_date: the end of the period (default: now)
            timeout: the time limit per node in seconds, 1 to 600 (default: 60)
        """
    def device_define(
        self, *,
        what: str,
        name: str,
        as_: Mapping[str, Any],
    ) -> R:
        """
        Store a device profile, a program or an advice rule. Replaces the entire definition. A
        profile contains fields of `device_set`, and the profile `default` supplies the fields that
        other profiles lack. A program has the form `{argv, on, reads, timeout_s, credential, acts,
        rekeys, params}`. It is a check for `device_status` or, with `acts` or `reads: lines`, is
        started by `device_run`. An advice rule has the form `{when, do, with}` or `{when, say}`.

        Args:
            what: the kind of definition: profile, program or advice ["profile", "program",
                "advice"]
            name: the name of the definition: letters, digits, `-` and `_`
            as_: the fields of the definition
        """
    def device_discover(
        self, *,
        addresses: Sequence[Any],
        credentials: Sequence[Any],
        add: bool | None = ...,
        profile: str | None = ...,
        names: str | None = ...,
        port: int | str | None = ...,
        at_once: int | str | None = ...,
        via: int | str | Sequence[Any] | None = ...,
    ) -> R:
        """
        Scan addresses for Redfish BMCs. Sends passwords only to addresses where Redfish responds
        over TLS, and never to a pinned BMC whose key has changed. Returns the host lists `{found,
        refused, changed, silent, failed, why, summary}`, and `systems` with one row per computer.

        Args:
            addresses: up to 4096 addresses to scan: names, or ranges such as 10.2.0.0/24 or
                10.2.0.[1-40]
            credentials: up to three credentials, in the order in which to try them
            add: register the new machines and pin their keys (default: false)
            profile: the profile for the added devices
            names: the name pattern for added devices, with {ip} or {serial} (default: bmc-{ip})
            port: the port for addresses that have none (default: 443)
            at_once: how many addresses to probe at once (default: 20)
            via: the nodes that can reach the network (default: the master)
        """
    def device_event_log(
        self, *,
        device: str,
        limit: int | str | None = ...,
        log: str | None = ...,
    ) -> R:
        """
        Read the event log of a device's BMC, newest entries first. Changes nothing. Returns
        `{columns, rows, log, logs}`, where each row is `{time, severity, message, id}`. Times are
        by the BMC's clock.

        Args:
            device: the device's name
            limit: the number of entries (default: 50)
            log: one of the result's `logs` (default: the log of hardware events)
        """
    def device_hold(
        self, *,
        devices: Sequence[Any],
        why: str,
        strict: bool | None = ...,
    ) -> R:
        """
        Put devices aside, and block other users' actions on them. A job that is already running
        starts no further escalation step. `force` does not override a hold. Returns the host lists
        `{held, summary}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            why: the explanation shown to users whose jobs are declined
            strict: also block your own calls that name it alone, until device_release (default:
                false)
        """
    def device_import(
        self, *,
        format: str | None = ...,
        text: str,
        only: Sequence[Any] | None = ...,
        profile: str | None = ...,
        groups: Sequence[Any] | None = ...,
        exact_groups: bool | None = ...,
    ) -> R:
        """
        Register the machines of an inventory file. Reads CSV, Ansible, slurm.conf, ClusterShell,
        genders, pdsh, hosts and YAML files. The job adds what is new and removes nothing, so a
        second import changes nothing. If the file differs from a stored value, the job keeps the
        stored value and gives a warning. Returns the host lists `{added, changed, kept, summary}`.
        `tiebeam devices import FILE` also accepts large files and other encodings.

        Args:
            format: ansible, clustershell, csv, genders, hosts, pdsh, slurm or yaml (default:
                detected automatically) ["ansible", "clustershell", "csv", "genders", "hosts",
                "pdsh", "slurm", "yaml"]
            text: the content of the file, written as '{< FILE}' on the command line
            only: which of the file's devices to import, in the syntax of `devices` (default: all)
            profile: the profile for devices that have none
            groups: groups to add to each device
            exact_groups: remove all other devices from the groups that the file has (default:
                false)
        """
    def device_list(
        self, *,
        devices: Sequence[Any] | None = ...,
        by: str | None = ...,
        details: bool | None = ...,
    ) -> R:
        """
        List the registered devices, or their groups. Reads the registry without contacting any
        machine. Returns `{columns, rows}` with flat rows.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            by: list by device or by group, or list the checks (default: device) ["device", "group",
                "check"]
            details: add each device's `labels` (default: false)
        """
    def device_power(
        self, *,
        devices: Sequence[Any],
        to: str,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        busy: bool | None = ...,
        force: bool | None = ...,
        rule: str | None = ...,
    ) -> R:
        """
        Power devices on or off, reset or cycle them through their BMCs. `off` cuts the power
        immediately, and `soft_off` shuts the system down. These two and `on` succeed once the BMC
        reports the requested power state. `reset` and `cycle` succeed once probes have seen the
        machine go down and come back. The rules of `device_reboot` apply. Returns `{device:
        {result, by, …}}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            to: the power action: on, off, soft_off, reset or cycle ["on", "off", "soft_off",
                "reset", "cycle"]
            batch: how many devices to handle at once, at most 200: a number or "5%" (default: 10%
                for a restart, at most 50; 200 to switch off; otherwise 50)
            stop_after_failures: start no more devices after this many failures (default: 1 with
                `batch`; else as many as a restart or program takes at once, at most 5; no limit to
                switch off)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            force: proceed even if per_day is exceeded or the BMC is busy; requires a reason
                (default: false)
            rule: act only if this advice rule still applies directly before the first request
        """
    def device_reboot(
        self, *,
        devices: Sequence[Any],
        ladder: Sequence[Any] | None = ...,
        drain: bool | None = ...,
        drain_s: int | str | None = ...,
        resume: bool | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        busy: bool | None = ...,
        force: bool | None = ...,
        rule: str | None = ...,
        boot: str | None = ...,
        boot_mode: str | None = ...,
        require: Sequence[Any] | None = ...,
    ) -> R:
        """
        Restart devices by ssh, escalating to shutdown, reset, cycle or outlets. Succeeds once
        probes have seen the machine go down and come back, and each of its own checks that passed
        before passes again. A device is declined if it is held, is in use or was restarted too
        often. With several devices, each gets its own child job, a tenth of them at once, and
        machines that a person has put aside are left alone. Cluster nodes are restarted last, and
        never so that the cluster loses its majority. A dry run reports what would be tried. Returns
        `{device: {result, by, down_after_s, up_after_s, attempts}}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            ladder: the escalation steps to try, from ssh, shutdown, reset, cycle, outlet,
                program:NAME and tell
            drain: drain it in Slurm or vCenter first, and wait for its jobs or VMs (default: false)
            drain_s: seconds that a drain may take (default: 14 days)
            resume: resume the machine in Slurm or vCenter once it is up (default: false)
            batch: how many devices to handle at once, at most 200: a number or "5%" (default: 10%
                for a restart, at most 50; 200 to switch off; otherwise 50)
            stop_after_failures: start no more devices after this many failures (default: 1 with
                `batch`; else as many as a restart or program takes at once, at most 5; no limit to
                switch off)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            force: proceed even if per_day is exceeded or the BMC is busy; requires a reason
                (default: false)
            rule: act only if this advice rule still applies directly before the first request
            boot: `network` boots once by PXE, which may reinstall the machine ["network"]
            boot_mode: with `boot`: uefi or legacy (default: unchanged by Redfish, uefi by IPMI)
                ["uefi", "legacy"]
            require: checks of device_status that must pass after the restart
        """
    def device_release(
        self, *,
        devices: Sequence[Any],
    ) -> R:
        """
        Release the holds on devices. Releases the holds of other users as well as your own. Returns
        the host lists `{released, kept, summary}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
        """
    def device_remove(
        self, *,
        devices: Sequence[Any],
    ) -> R:
        """
        Remove devices from the registry. The machines themselves are not affected. Older revisions
        keep their entries, and `device_import` can restore them. Returns `{removed, summary}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
        """
    def device_return(
        self, *,
        device: str,
        force: bool | None = ...,
        after: str | None = ...,
    ) -> R:
        """
        Bring a held machine back into service. Waits until the BMC is idle and the machine is back
        in its previous state. The job then ends the machine's maintenance mode, drain, suspension
        and hold. The master starts it after each update. Returns `{result, versions, undone}`.

        Args:
            device: the device's name
            force: return the machine even if it is not idle; requires a reason (default: false)
            after: return the machine only if this job placed the hold
        """
    def device_run(
        self, *,
        devices: Sequence[Any],
        program: str,
        with_: Mapping[str, Any] | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        busy: bool | None = ...,
        force: bool | None = ...,
        rule: str | None = ...,
    ) -> R:
        """
        Run a program for devices, such as a reimage, loan or return. The program must have been
        defined by `device_define` with `acts: true`, or with `reads: lines` to follow a log. Exit
        status 0 means success. Returns `{device: {result, by, output}}`. A program that reads lines
        returns `command` in place of `output`: the name under which `job_output` has its lines.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            program: the name of the program
            with_: the values for the program's `params`, such as {version: "2.4"}
            batch: how many devices to handle at once, at most 200: a number or "5%" (default: 10%
                for a restart, at most 50; 200 to switch off; otherwise 50)
            stop_after_failures: start no more devices after this many failures (default: 1 with
                `batch`; else as many as a restart or program takes at once, at most 5; no limit to
                switch off)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            force: proceed even if per_day is exceeded or the BMC is busy; requires a reason
                (default: false)
            rule: act only if this advice rule still applies directly before the first request
        """
    def device_set(
        self, *,
        devices: Sequence[Any],
        profile: str | None = ...,
        address: str | None = ...,
        bmc: Mapping[str, Any] | None = ...,
        ssh: Mapping[str, Any] | None = ...,
        groups: Sequence[Any] | None = ...,
        labels: Mapping[str, Any] | None = ...,
        also: Sequence[Any] | None = ...,
        node: int | str | None = ...,
        scheduler: str | None = ...,
        via: int | str | Sequence[Any] | None = ...,
        checks: Sequence[Any] | None = ...,
        want: Mapping[str, Any] | None = ...,
        down_s: int | str | None = ...,
        up_s: int | str | None = ...,
        per_day: int | str | None = ...,
        ladder: Sequence[Any] | None = ...,
        outlets: Sequence[Any] | None = ...,
        pdu: Mapping[str, Any] | None = ...,
        host: str | None = ...,
        look_s: float | None = ...,
        repin: str | None = ...,
        pins: Mapping[str, Any] | None = ...,
        unset: Sequence[Any] | None = ...,
    ) -> R:
        """
        Register devices, or change their fields. An unknown name creates a new device. Maps are
        merged, a null in a map removes that key, and lists are replaced. A device inherits missing
        fields from its profile. Returns the host lists `{added, changed, kept, summary}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            profile: a profile stored with device_define
            address: the host name or IP address, which may contain {name} and {label:x}
            bmc: the BMC settings: {kind, address, credential, system, authority, answer_s}
            ssh: the ssh settings: {user, port, credential, reboot, boot_id}
            groups: the groups that the device is in
            labels: labels with string values, such as {rack: r12}
            also: other names of the device
            node: the id of the cluster node that runs on the device
            scheduler: the scheduler that manages the device: slurm
            via: the nodes that can reach the device (default: the master)
            checks: additional status columns, such as port:443, df:/scratch or a program
            want: a condition for each check, such as {load: "<8"}
            down_s: seconds to wait for the device to go down (default: 60)
            up_s: seconds to wait for the device to come up (default: 900)
            per_day: restarts allowed within 24 hours, at most 8 (default: 2)
            ladder: the escalation steps for device_reboot
            outlets: the outlets that power the device, such as pdu7:12
            pdu: the settings of a device that has outlets: {kind, credential, port, oid, …}
            host: the matching vCenter host, as VCENTER/HOST (see vcenter_sync)
            look_s: seconds between polls during a firmware update (default: 30)
            repin: with after_update, accept the new key that the BMC generates after an update
            pins: keys that you already know, as {bmc, ssh} (see device_trust)
            unset: fields to remove
        """
    def device_status(
        self, *,
        devices: Sequence[Any] | None = ...,
        checks: Sequence[Any] | None = ...,
        where: Mapping[str, Any] | None = ...,
        max_age_s: int | str | None = ...,
        timeout_s: int | str | None = ...,
        rule: str | None = ...,
    ) -> R:
        """
        Probe devices and list them in one table, worst first. Changes nothing. Returns `{columns,
        rows, counts, fine}`, where the last `fine` rows have no problems. A state is `up`, `partly`
        (degraded), `off`, `hung` or `unknown`. A cell holds a value, or `ok`, `bad`, `silent` (no
        response), `refused`, `skipped` or `failed`, and the row's `why` explains it. `held` says
        who holds the device. Dashboards should call this job with `volatile`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            checks: the checks to run: state, echo, port:N, bmc, power, health, ssh, boot, uptime,
                load, users, jobs, df:PATH, mount:PATH, slurm, reason, since or a program (default:
                all)
            where: conditions that rows must meet, such as {state: hung, load: ">8"}
            max_age_s: reuse probe results that are at most this many seconds old (default: 5)
            timeout_s: seconds allowed for all probes together (default: 20, or 55 with ssh or
                programs)
            rule: give only the advice of this rule, with `advice.refusal` if you cannot follow it
        """
    def device_trust(
        self, *,
        devices: Sequence[Any],
        replace: bool | None = ...,
    ) -> R:
        """
        Pin BMC certificates and ssh host keys. Pins the keys that it sees first, logs in to the
        BMCs, and records the vendor, model, serial number and UUID. A changed key or machine is
        only reported, and no password is sent to a host whose key has changed. Returns the host
        lists `{pinned, kept, changed, silent, refused, failed, why, summary}`. Fails if no device
        could be trusted.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            replace: also accept keys and machines that have changed (default: false)
        """
    def device_undefine(
        self, *,
        what: str,
        name: str,
    ) -> R:
        """
        Remove a profile, a program or an advice rule. Fails if a device or a profile needs the
        definition.

        Args:
            what: the kind of definition: profile, program or advice ["profile", "program",
                "advice"]
            name: the name of the definition
        """
    def feed_list(
        self,
    ) -> R:
        """
        List the notification feeds and their progress. Returns `[{name, as, to, what, cursor,
        behind, error}]`. `behind` counts records of all kinds, and can be up to 5 seconds out of
        date.
        """
    def feed_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Remove a notification feed. Records that the feed has not sent yet are never sent.

        Args:
            name: the feed's name
        """
    def feed_set(
        self, *,
        name: str,
        to: str | None = ...,
        as_: str | None = ...,
        what: Mapping[str, Any] | None = ...,
        secret: str | None = ...,
        authority: str | None = ...,
        from_: str | None = ...,
        skip: int | str | None = ...,
        headers: str | None = ...,
        team: str | None = ...,
    ) -> R:
        """
        Send the history to a webhook, a chat, a mailbox or a file. A new feed starts with the
        record of this job. An existing feed keeps its cursor and any fields that you do not give.
        An empty `secret`, `headers`, `authority` or `from` removes that field. No records are lost
        while the receiver is unreachable. A paused feed tries again at once. A new chat or mail
        feed gets `parts: false` in `what`, so that a job with child jobs sends one message.

        Args:
            name: the feed's name
            to: the destination: a URL, comma-separated mail addresses, file or syslog
            as_: the format: webhook, slack, teams, mail or lines (default: webhook) ["webhook",
                "slack", "teams", "mail", "lines"]
            what: which records to send, as lists in {kinds, outcomes, names, users} and the boolean
                `parts` for child jobs. Kinds are read, modify, act, event, access and checkpoint
                (default: modify and act)
            secret: the secret that signs webhook requests, in the form whsec_…
            authority: the CA certificate for the URL, in PEM format (default: the system's CA
                certificates)
            from_: the sender address for mail (default: chosen by sendmail)
            skip: never send the messages up to this record, such as one that the receiver refuses
            headers: further HTTP headers, one `Name: value` on each line, such as a token
            team: for a new feed: send only this team's jobs and requests (default: an owner's team)
        """
    def feed_test(
        self, *,
        name: str,
    ) -> R:
        """
        Send a test message through a feed. If delivery fails, the job fails with the receiver's
        response. The feed's cursor does not move.

        Args:
            name: the feed's name
        """
    def file_delete(
        self, *,
        path: str,
        if_match: str | None = ...,
        if_none_match: str | None = ...,
    ) -> R:
        """
        Delete a file from a bucket, on every node. If there is no such file, the job ends ok with a
        warning. A deleted file cannot be brought back.

        Args:
            path: the file, as BUCKET/PATH
            if_match: end in `conflict` unless the file has this SHA-256; `*` is any file
            if_none_match: end in `conflict` if the file has this SHA-256; `*` is any file
        """
    def file_get(
        self, *,
        path: str,
    ) -> R:
        """
        Show a file's size, its SHA-256 and the job that put it. `tiebeam bucket get` and HTTP
        return the bytes.

        Args:
            path: the file, as BUCKET/PATH
        """
    @overload
    def file_list(
        self: BuiltInJobs[JobResult], *,
        path: str,
        after: str | None = ...,
        missing: bool | None = ...,
    ) -> Result[list[outputs.File]]:
        """
        List the files of a bucket. Returns up to 1,000 files, sorted by path. For the next ones,
        give the last path as `after`.

        Args:
            path: a bucket, or BUCKET/PREFIX
            after: only files whose paths sort after this one
            missing: only files whose bytes are on no node that answers (default: false)
        """
    @overload
    def file_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        path: str,
        after: str | None = ...,
        missing: bool | None = ...,
    ) -> Coroutine[Any, Any, Result[list[outputs.File]]]:
        """
        List the files of a bucket. Returns up to 1,000 files, sorted by path. For the next ones,
        give the last path as `after`.

        Args:
            path: a bucket, or BUCKET/PREFIX
            after: only files whose paths sort after this one
            missing: only files whose bytes are on no node that answers (default: false)
        """
    @overload
    def file_list(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        path: str,
        after: str | None = ...,
        missing: bool | None = ...,
    ) -> Awaitable[Result[list[outputs.File]]]:
        """
        List the files of a bucket. Returns up to 1,000 files, sorted by path. For the next ones,
        give the last path as `after`.

        Args:
            path: a bucket, or BUCKET/PREFIX
            after: only files whose paths sort after this one
            missing: only files whose bytes are on no node that answers (default: false)
        """
    def file_put(
        self, *,
        path: str,
        content: str,
        if_match: str | None = ...,
        if_none_match: str | None = ...,
    ) -> R:
        """
        Put a string into a bucket as a file. An existing file is replaced. For large or binary
        files use `tiebeam bucket put` or HTTP, whose uploads appear in the history as this job.

        Args:
            path: the file, as BUCKET/PATH
            content: the file's text
            if_match: end in `conflict` unless the file has this SHA-256; `*` is any file
            if_none_match: end in `conflict` if the file has this SHA-256; `*` is any file
        """
    def firmware_flash(
        self, *,
        device: str,
        target: int | str,
        image: str,
        from_: str | None = ...,
        no_way_back: bool | None = ...,
        older: bool | None = ...,
        same: bool | None = ...,
        any_device: bool | None = ...,
        unhealthy: bool | None = ...,
        busy: bool | None = ...,
        require: Sequence[Any] | None = ...,
        limit_s: int | str | None = ...,
        when: str | None = ...,
        text_order: bool | None = ...,
        restart_limit_s: int | str | None = ...,
    ) -> R:
        """
        Write one image to one target of a device that you hold. Succeeds once the machine runs the
        image's version. The image is written only once, even if a node fails during the job.
        Returns `{result, from, to, task, attempts}`. Use `firmware_update` to also drain machines
        and return them to service.

        Args:
            device: the device's name
            target: the target, as firmware_status names it
            image: the name of a stored image
            from_: the version that the target must currently run
            no_way_back: update even if there is no rollback image of the running version (default:
                false)
            older: update even if the image is older or its version cannot be ordered (default:
                false)
            same: update even if the image's version is already running (default: false)
            any_device: update even if the named image is for other models (default: false)
            unhealthy: update even if the machine's health is critical (default: false)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            require: checks of device_status that must pass before each image and restart, and at
                the end
            limit_s: the time limit in seconds for one image on one target (default: 5400)
            when: when the BMC applies the image: restart or now (default: restart) ["restart",
                "now"]
            text_order: order versions of one form, such as C27 and C38, as text (default: false)
            restart_limit_s: a separate time limit in seconds for the restart; `limit_s` then covers
                only the write
        """
    def firmware_full_update(
        self, *,
        device: str,
        rows: Sequence[Any],
        neighbours: Sequence[Any] | None = ...,
        no_way_back: bool | None = ...,
        older: bool | None = ...,
        same: bool | None = ...,
        any_device: bool | None = ...,
        unhealthy: bool | None = ...,
        busy: bool | None = ...,
        require: Sequence[Any] | None = ...,
        limit_s: int | str | None = ...,
        when: str | None = ...,
        text_order: bool | None = ...,
        restart_limit_s: int | str | None = ...,
    ) -> R:
        """
        Update one machine's targets, as a child job of firmware_update. Holds the machine, takes it
        out of service, and starts a `firmware_flash` job for each row. Afterwards, the master
        returns the machine to service with `device_return`. Returns `{target: {result, job, why}}`.

        Args:
            device: the device's name
            rows: the rows of a firmware plan, each {target, image, component, from}
            neighbours: the devices that share a plan row with this machine
            no_way_back: update even if there is no rollback image of the running version (default:
                false)
            older: update even if the image is older or its version cannot be ordered (default:
                false)
            same: update even if the image's version is already running (default: false)
            any_device: update even if the named image is for other models (default: false)
            unhealthy: update even if the machine's health is critical (default: false)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            require: checks of device_status that must pass before each image and restart, and at
                the end
            limit_s: the time limit in seconds for one image on one target (default: 5400)
            when: when the BMC applies the image: restart or now (default: restart) ["restart",
                "now"]
            text_order: order versions of one form, such as C27 and C38, as text (default: false)
            restart_limit_s: a separate time limit in seconds for the restart; `limit_s` then covers
                only the write
        """
    def firmware_image_delete(
        self, *,
        image: str,
        force: bool | None = ...,
    ) -> R:
        """
        Delete a firmware image. The job is declined while an unfinished job or a firmware snapshot
        needs the image. Nodes remove the file two hours after the image is deleted.

        Args:
            image: the name of a stored image
            force: delete the image even if a firmware snapshot needs it (default: false)
        """
    def firmware_image_load(
        self, *,
        from_: str,
        tag: str | None = ...,
        image: str | None = ...,
        fields: Mapping[str, Any] | None = ...,
        via: int | str | Sequence[Any] | None = ...,
        sha256: str | None = ...,
        models: Sequence[Any] | None = ...,
        all: bool | None = ...,
        tools: bool | None = ...,
        download: bool | None = ...,
    ) -> R:
        """
        Load firmware images. Reads a Dell catalog, a yum repository's repomd.xml, an HPE fwpkg, a
        zip file, an rpm or a JSON description, or all such files in a directory. A bare image file
        requires `image` and `fields`. From a catalog, the job loads the packages that fit a
        registered device. If it refuses an image, it keeps the others and fails. Returns `{added,
        known, refused, skipped}`.

        Args:
            from_: the source: a path below images.folder, https://… or s3://VOLUME/…
            tag: the tag for the added images
            image: the image name for a bare file
            fields: the fields for a bare file: {component, fits, version, …}
            via: the nodes that have or can reach the files (default: any node)
            sha256: the checksum of the file, which also allows an http:// source
            models: from a catalog, also load all packages for these models, such as [R750]
            all: load every package in a catalog (default: false)
            tools: also load driver packs and diagnostics (default: false)
            download: download missing files from the vendor (default: false)
        """
    def firmware_image_set(
        self, *,
        image: str,
        fields: Mapping[str, Any],
        force: bool | None = ...,
    ) -> R:
        """
        Change the fields of a firmware image. Maps are merged, lists are replaced, and a null
        removes a field. The job is declined while an unfinished job needs the image.

        Args:
            image: the name of a stored image
            fields: the fields to change: {component, fits, version, order, tags, needs, …}
            force: change the image even if a firmware snapshot needs this version (default: false)
        """
    def firmware_queue_clear(
        self, *,
        device: str,
        force: bool | None = ...,
    ) -> R:
        """
        Delete all jobs in the queue of a device's iDRAC. Use this when a stuck iDRAC job causes
        every firmware plan to be declined. The iDRAC also discards settings that are waiting for a
        restart. The job is declined while an iDRAC job is running. Returns `{result, deleted}`,
        where `deleted` lists the update jobs that were open.

        Args:
            device: the device's name
            force: also delete a running job; restarts the Lifecycle Controller and requires a
                reason (default: false)
        """
    def firmware_snapshot_create(
        self, *,
        name: str,
        devices: Sequence[Any],
        expires_in_s: int | str | None = ...,
        targets: Sequence[Any] | None = ...,
        filter: Mapping[str, Any] | None = ...,
        fas_request: Mapping[str, Any] | None = ...,
    ) -> R:
        """
        Record the running firmware versions for a later rollback. To plan a rollback to these
        versions, call `firmware_update` with `snapshot`. Returns `{rows, no_way_back, unread}`,
        where `no_way_back` lists the targets that have no rollback image.

        Args:
            name: a name for the new snapshot
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            expires_in_s: seconds until the snapshot is deleted (default: never)
            targets: the firmware targets, such as BIOS or NIC* (default: all)
            filter: only the devices that match all of {groups, partitions, types, maker, model}
            fas_request: the request to /apis/fas/v1 that started this job; it is only recorded
        """
    def firmware_snapshot_delete(
        self, *,
        name: str,
    ) -> R:
        """
        Delete a snapshot of firmware versions. The images that the snapshot refers to are kept.

        Args:
            name: the name of the snapshot
        """
    def firmware_status(
        self, *,
        devices: Sequence[Any] | None = ...,
        targets: Sequence[Any] | None = ...,
        tag: str | None = ...,
    ) -> R:
        """
        Compare the running firmware with the newest images. Returns `{rows}`, where each row is
        `{target, runs, image, newest, compared, why, devices}`. Machines with the same values share
        a row.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            targets: the firmware targets, such as BIOS or NIC* (default: all)
            tag: use the images with this tag (default: `default`)
        """
    def firmware_update(
        self, *,
        devices: Sequence[Any] | None = ...,
        snapshot: str | None = ...,
        plan: str | None = ...,
        targets: Sequence[Any] | None = ...,
        to: str | None = ...,
        tag: str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        tell: str | None = ...,
        unseen: bool | None = ...,
        beside: bool | None = ...,
        filter: Mapping[str, Any] | None = ...,
        fas_request: Mapping[str, Any] | None = ...,
        no_way_back: bool | None = ...,
        older: bool | None = ...,
        same: bool | None = ...,
        any_device: bool | None = ...,
        unhealthy: bool | None = ...,
        busy: bool | None = ...,
        require: Sequence[Any] | None = ...,
        limit_s: int | str | None = ...,
        when: str | None = ...,
        text_order: bool | None = ...,
        restart_limit_s: int | str | None = ...,
    ) -> R:
        """
        Plan a firmware update, or apply a plan. With `devices` or `snapshot`, the job only creates
        a plan and returns `{plan, summary, counts, rows, next}`. With `plan`, it applies exactly
        that plan, with one child job per machine, and returns `{plan, summary, counts, rows,
        held}`.

        Args:
            devices: the devices: names, ranges such as n[01-20], `all`, `group:g`, `label=value`,
                `maker=GIGA*`, `failed:JOB`, `!not-these`
            snapshot: plan a rollback to this firmware snapshot
            plan: apply the plan that this job created
            targets: the firmware targets, such as BIOS or NIC* (default: all)
            to: what to install: newest, oldest, a version or an image (default: newest)
            tag: use the images with this tag (default: `default`)
            batch: how many machines to update at once: a number or "10%" (default: 1)
            stop_after_failures: start no more machines after this many have failed (default: 1)
            tell: a program defined with `acts`, to run at the end
            unseen: create and apply the plan in one call, without review (default: false)
            beside: run without waiting for other updates (default: false)
            filter: only the devices that match all of {groups, partitions, types, maker, model}
            fas_request: the request to /apis/fas/v1 that started this job; it is only recorded
            no_way_back: update even if there is no rollback image of the running version (default:
                false)
            older: update even if the image is older or its version cannot be ordered (default:
                false)
            same: update even if the image's version is already running (default: false)
            any_device: update even if the named image is for other models (default: false)
            unhealthy: update even if the machine's health is critical (default: false)
            busy: proceed even if the machine has jobs, users or VMs (default: false)
            require: checks of device_status that must pass before each image and restart, and at
                the end
            limit_s: the time limit in seconds for one image on one target (default: 5400)
            when: when the BMC applies the image: restart or now (default: restart) ["restart",
                "now"]
            text_order: order versions of one form, such as C27 and C38, as text (default: false)
            restart_limit_s: a separate time limit in seconds for the restart; `limit_s` then covers
                only the write
        """
    def general_settings(
        self, *,
        changes: Mapping[str, Any],
    ) -> R:
        """
        Change general settings. `changes` has the form `{section: {key: value}}`. A `null` value
        restores the default. If any key or value is invalid, the job changes nothing and the error
        names it. `settings_list` shows every setting with its type, limits and default. Changes
        take effect on every node without a restart. Returns the diff.

        Args:
            changes: the settings to change, such as {jobs: {commit_wait_ms: 500}}
        """
    def group_create(
        self, *,
        groupname: str,
        groupid: int | str | None = ...,
    ) -> R:
        """
        Create a group. A new group grants no rights by itself, because jobs refer to the built-in
        groups. `group_list` shows those groups.

        Args:
            groupname: the group's name: up to 32 lowercase letters, digits, _ and -
            groupid: a numeric id that no other group has (default: an unused one)
        """
    def group_delete(
        self, *,
        groupname: str | None = ...,
        groupid: int | str | None = ...,
    ) -> R:
        """
        Delete a group. The job is refused for built-in groups, and while any user is in the group.
        Use `user_modify` to remove users from it.

        Args:
            groupname: the name of the group
            groupid: the numeric id of the group
        """
    def group_info(
        self, *,
        groupname: str | None = ...,
        groupid: int | str | None = ...,
    ) -> R:
        """
        Show a group and who is in it. Returns `{name, id, users}`. `users` lists the users who have
        it as their primary group or as an additional group.

        Args:
            groupname: the name of the group
            groupid: the numeric id of the group
        """
    def group_list(
        self,
    ) -> R:
        """
        List the groups. Returns one entry per group, by name: `{id}`. The groups root and exaadm
        administer the cluster, monitor can read /metrics, and auditor can see every job's record.
        The groups exadbadm, exastoradm and exabfsadm administer databases, volumes and buckets.
        """
    def history_checkpoint(
        self,
    ) -> R:
        """
        Have the voters sign the history as it is now. Returns `{checkpoint, signatures}`. Each
        voter computes the newest link of the history from its own disk, and signs it with its node
        key. A majority must sign. Keep the result outside the cluster: `tiebeam verify --known`
        then finds every later change of the records, even one by root.
        """
    def history_verify(
        self,
    ) -> R:
        """
        Verify the stored history against its hash chain. Reads every record that the master stores
        and compares its hash with the chain that the cluster agreed on. It reports each record that
        was changed, removed or inserted, and needs no key. `ok` is false if anything is wrong.
        Records that this node is still fetching from other nodes do not count as errors: `complete`
        is then false, and `missing` says which records are missing and why. With millions of
        records, the job can take minutes. `tiebeamd check` does the same offline.
        """
    def job_retention(
        self, *,
        keep_days: int | str | None = ...,
        keep_count: int | str | None = ...,
        keep_bytes: int | str | None = ...,
    ) -> R:
        """
        Set how much of the history is kept. Records of reads are kept for `keep_days` days, up to a
        maximum of `keep_count` records. All other records are kept indefinitely, unless the history
        on the master exceeds `keep_bytes`. The oldest records are then deleted on all nodes
        together. A node's own `history.bytes_max` applies on that node if it is lower, and is the
        only limit if `keep_bytes` is 0. Deleted records cannot be restored. Without parameters, the
        job changes nothing. Returns the values in effect.

        Args:
            keep_days: how many days to keep records of reads
            keep_count: how many records of reads to keep
            keep_bytes: the maximum size of the history in bytes, or 0 for no cluster-wide limit
        """
    def lock_break(
        self, *,
        name: str,
    ) -> R:
        """
        Take the lock of an application from its holders. Stops the renewals of the lock's holders.
        The lock passes on when they have noticed that, or when their time ends. A session of Consul
        without a TTL ends at once. A session loses all of its locks, so you need the right `lock`
        to each. This job needs a reason. Returns the rows of `lock_holders` for the locks that are
        lost.

        Args:
            name: the lock, as lock_holders names it
        """
    def lock_holders(
        self,
    ) -> R:
        """
        Show who holds the locks of applications. Returns a list of `{name, user, host, address,
        since, fence, ttl_s, state}`, for `tiebeam lock` and for Consul's sessions. `state` is
        `held`, or says who has broken the lock. A `ttl_s` of 0 never ends. The holder of a permit
        with `lock` sees the locks at its paths.
        """
    def lock_list(
        self,
    ) -> R:
        """
        Show who holds or waits for which locks. Returns a list of `{job, name, user, locks, state,
        since}` in job order. `state` is `running`, `waiting` or `in_doubt`. `in_doubt` means that
        the job ended as `indeterminate`. Such a job holds its locks until the node reports that its
        commands have ended, or until `lock_release` releases them. Its row has `commands` in place
        of `name` and `user`.
        """
    def lock_release(
        self, *,
        job_id: str,
        reason: str,
    ) -> R:
        """
        Release the locks that a job left in doubt. A job that ended as `indeterminate` keeps its
        locks, because one of its commands may still be running. Check `lock_list` and `job_info`
        first. If you know that none is running (for example, the node was reinstalled or the
        process is gone), release the locks and give a reason, which is kept in the record. Returns
        the locks. A job that held no locks is released too, and commands of the job that end later
        are no longer recorded.

        Args:
            job_id: the job that holds the locks, as listed by lock_list
            reason: how you know that none of the job's commands is still running
        """
    def log_collect(
        self, *,
        services: Sequence[Any],
        nodes: int | str | Sequence[Any] | None = ...,
        start_time: str | None = ...,
        stop_time: str | None = ...,
        default_interval: int | str | None = ...,
        error_level: str | None = ...,
        identifier: str | None = ...,
        tag: str | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
    ) -> R:
        """
        Collect service logs from the journal. Queries each node's journal with `journalctl`. Give
        times as `2026-11-20 04:05:06` in UTC, or in RFC 3339 format. Without `start_time`, the job
        goes back by `default_interval`, given in seconds or as `1w 2d 3h 4m 5s`. `error_level` is
        the minimum severity: ERR, WARN, NOTICE, INFO or one of systemd's own names. Returns `{node:
        {lines, truncated}}` with at most the newest 5,000 lines. Above 64 KiB, the lines in the
        middle are left out, and a warning says where to find them. The job is always recorded in
        the history.

        Args:
            services: the systemd units, such as [sshd, chronyd]
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            start_time: the earliest time to include
            stop_time: the latest time to include
            default_interval: how far back to go without start_time (default: 1h)
            error_level: the minimum severity: ERR, WARN, NOTICE or INFO ["EMERG", "ALERT", "CRIT",
                "ERR", "WARN", "NOTICE", "INFO", "DEBUG"]
            identifier: return only lines with this syslog identifier
            tag: continue after the previous call (not supported in this version)
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
        """
    def master_change(
        self, *,
        nids: int | str | Sequence[Any] | None = ...,
    ) -> R:
        """
        Make another node the master. Makes another voter the master, usually in less than a second.
        Running jobs continue on the new master. `nids` lists the candidates in the order in which
        they are tried. Without it, the most up-to-date voter is chosen. Nothing happens if a
        candidate is already the master. A node with a higher affinity automatically becomes the
        master again, so lower its affinity before maintenance. Returns `{master, was}`.

        Args:
            nids: the nodes that may become the master (default: any voter)
        """
    def node_add(
        self, *,
        nid: int | str | None = ...,
        name: str,
        address: str | None = ...,
        priv_net: str | None = ...,
        role: str | None = ...,
    ) -> R:
        """
        Add a node that has presented a token. Runs automatically, on behalf of the token's issuer,
        when a node joins. To add a node, create a token with `node_token` and run `tiebeamd join`
        on the new machine. The job fails if you start it yourself, because only the node can supply
        its key. The node starts as a learner and, if its role is voter, begins to vote once it has
        caught up. Unless a role is given, joining nodes become voters until there are 3, and
        further nodes stay learners. Returns `{nid, role}`.

        Args:
            nid: the node's id, 1 to 65535 (default: the next free id)
            name: the node's name: letters, digits, - and .
            address: the HOST:PORT at which clients and other nodes reach the node
            priv_net: ConfD's name for `address`
            role: voter or learner (default: the role in the token) ["voter", "learner"]
        """
    def node_demote(
        self, *,
        nid: int | str | Sequence[Any],
    ) -> R:
        """
        Demote a voter to a learner. Gives the node the role learner: it still replicates and serves
        requests, but no longer votes. The job is refused if too few of the remaining voters respond
        to form a quorum. If the node is the master, another voter takes over first. Returns `{nid,
        voters}`.

        Args:
            nid: the id or name of the voter
        """
    def node_info(
        self, *,
        nid: int | str | Sequence[Any],
    ) -> R:
        """
        Show everything that is known about a node. Returns the node's configuration (id, name,
        address, role, labels, affinity), its state, and its last report: applied index and
        revision, lag, version, uptime, load, disk and certificate expiry. For an offline node,
        these are the last known values. For several nodes, it returns one entry per node, by id.

        Args:
            nid: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these
        """
    def node_label(
        self, *,
        nid: int | str | Sequence[Any],
        set: Mapping[str, Any] | None = ...,
        delete: Sequence[Any] | None = ...,
    ) -> R:
        """
        Set and delete labels of a node. Labels such as `rack=a` select nodes in every job that
        takes nodes. The label `group` lists a node's groups, separated by commas: with `db,web`,
        both `group:db` and `group:web` select the node. A value is a single line. Numbers and
        booleans are stored as strings. Deleting a label that does not exist is not an error.
        Returns the node's labels.

        Args:
            nid: the id or name of the node
            set: the labels to set, such as {rack: a}
            delete: the names of the labels to delete, such as [rack]
        """
    @overload
    def node_list(
        self: BuiltInJobs[JobResult],
    ) -> Result[dict[str, outputs.Node]]:
        """
        List the nodes of the cluster. Returns one entry per node, by node id: `{id, name, address,
        role, labels, affinity, added}`. Use `node_state` to see whether a node is online.
        """
    @overload
    def node_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]],
    ) -> Coroutine[Any, Any, Result[dict[str, outputs.Node]]]:
        """
        List the nodes of the cluster. Returns one entry per node, by node id: `{id, name, address,
        role, labels, affinity, added}`. Use `node_state` to see whether a node is online.
        """
    @overload
    def node_list(
        self: BuiltInJobs[Awaitable[JobResult]],
    ) -> Awaitable[Result[dict[str, outputs.Node]]]:
        """
        List the nodes of the cluster. Returns one entry per node, by node id: `{id, name, address,
        role, labels, affinity, added}`. Use `node_state` to see whether a node is online.
        """
    def node_modify(
        self, *,
        nid: int | str | Sequence[Any],
        affinity: int | str | None = ...,
        address: str | None = ...,
        priv_net: str | None = ...,
    ) -> R:
        """
        Change a node's address or its affinity. Among the voters that have caught up, the one with
        the highest `affinity` is preferred in elections and handovers. It becomes the master once
        it has been stable for 20 election timeouts (20 s). The initial affinity is 1. A node with
        affinity 0 never becomes the master, and hands over if it is the master. At least one voter
        must have an affinity above 0. `address` is where clients and other nodes reach the node.
        Before you change it, edit the node's settings file so that it listens there, and make sure
        that its certificate covers the host. Returns the node's entry.

        Args:
            nid: the id or name of the node
            affinity: the node's priority as master, 0 to 1000; with 0 it never becomes the master
            address: the HOST:PORT at which clients and other nodes reach the node
            priv_net: ConfD's name for `address`
        """
    def node_promote(
        self, *,
        nid: int | str | Sequence[Any],
    ) -> R:
        """
        Promote a learner to a voter. Gives the node the role voter. The node must be online and
        have caught up with the master, and the job waits up to a minute for that. A cluster has at
        most 7 voters. An odd number is best, because an even number tolerates no more failures than
        one voter fewer. Returns `{nid, voters}`.

        Args:
            nid: the id or name of the learner
        """
    def node_remove(
        self, *,
        nid: int | str | Sequence[Any],
        force: bool | None = ...,
    ) -> R:
        """
        Remove nodes from the cluster. The node loses its role and its entry in the configuration,
        and can no longer connect. The data on its disk is kept. A voter is not removed if too few
        of the remaining voters respond to form a quorum. `force` removes it anyway, provided that
        the current voters have a quorum. If the node is the master, another voter takes over first.
        The node can join again with an empty data directory and a new token. The cluster key
        changes, so everyone who logged in with `user_login` must log in again. Returns `{nid,
        voters}`.  If you give several nodes, or a selector that can match several, they are removed
        one at a time, each by a child job, and the master last. The job first checks that the
        remaining voters have a quorum after each step. It stops at the first node that is not
        removed, when it is cancelled, or at its deadline. Nodes that were removed stay removed.
        Returns `{result, job, voters}` for each node, with `not_run` for nodes that were not tried.

        Args:
            nid: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these
            force: remove the node even if too few voters would remain, if they still lack files, or
                if it has an instance of a database; a primary switches over first if it can
                (default: false)
        """
    def node_restart(
        self, *,
        nodes: int | str | Sequence[Any],
        timeout_s: int | str | None = ...,
        switchover: bool | None = ...,
    ) -> R:
        """
        Restart the daemon on nodes, one by one and the master last. Restarts each node once the
        previous one is ready. Commands that are running on a node continue. The job requires
        systemd. It is declined if a node's settings file has an error, or if a restart would cost a
        cluster of three or more voters its majority. A database's primary switches over before its
        node restarts, and the job is declined if no standby can take over. Returns `{node: {result,
        version}}`.

        Args:
            nodes: the nodes to restart: ids, names, `label=value` or `all`
            timeout_s: seconds to wait for each node to be ready again (default: 300)
            switchover: false leaves primaries where they are, and ends no session (default: true)
        """
    def node_resume(
        self, *,
        nid: int | str | Sequence[Any],
    ) -> R:
        """
        Let nodes run commands again. Reverses `node_suspend`. Returns `{suspended: [node]}`, the
        nodes that are still suspended.

        Args:
            nid: the nodes to resume: ids, names, `label=value`, `group:g` or `all`
        """
    def node_state(
        self,
    ) -> R:
        """
        Show which nodes are online. Returns `{"11": "online", …, "booted": {"11": time}}` as the
        master sees it. A node is online, offline, joining (it has no Raft snapshot yet) or
        suspended (it is online, but runs no commands). `node_info` reports more about a node.
        """
    def node_suspend(
        self, *,
        nid: int | str | Sequence[Any],
    ) -> R:
        """
        Stop nodes from running new commands. A suspended node runs no commands for jobs until you
        call `node_resume`. Jobs skip it with a warning, also those that have begun on other nodes.
        It stays in the cluster, and votes and serves requests as before. Commands that are already
        running continue. Returns `{suspended: [node]}`, the list of all suspended nodes.

        Args:
            nid: the nodes to suspend: ids, names, `label=value`, `group:g` or `all`
        """
    def node_token(
        self, *,
        role: str | None = ...,
        ttl_s: int | str | None = ...,
        nid: int | str | None = ...,
    ) -> R:
        """
        Create a token that lets one node join. Returns `{id, token, join, expires}`. `join` is the
        command to run on the new machine, after you replace the placeholders in capitals. The token
        is shown only to you, for 10 minutes, and only its hash is stored. One node can use it once
        before it expires. It contains the fingerprint of the cluster's CA certificate, so that the
        node can verify which cluster it joins. The join runs as a `node_add` job in your name.

        Args:
            role: voter or learner (default: voter until there are 3 voters, then learner) ["voter",
                "learner"]
            ttl_s: seconds for which the token is valid, at most 604800 (default: 3600)
            nid: the id that the node must have (default: any id)
        """
    def node_wait_offline(
        self, *,
        nids: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Wait until nodes are offline. A node is offline when the master has not heard from it for
        one election timeout. Returns `{offline: [node], pending: [node]}`. If a node still responds
        after `timeout` seconds, the outcome is `timeout`.

        Args:
            nids: the nodes to wait for: ids, names, `label=value`, `group:g` or `all`
            timeout: seconds to wait, 1 to 3600 (default: 60)
        """
    def node_wait_ready(
        self, *,
        nids: int | str | Sequence[Any],
        timeout: int | str | None = ...,
    ) -> R:
        """
        Wait until nodes are ready. A node is ready when it is online, has caught up with the
        master, and has taken up its configured role, so that a voter votes. Returns `{ready:
        [node], pending: [node]}`. If a node is not ready after `timeout` seconds, the outcome is
        `timeout`.

        Args:
            nids: the nodes to wait for: ids, names, `label=value`, `group:g` or `all`
            timeout: seconds to wait, 1 to 3600 (default: 60)
        """
    def permit_issue(
        self, *,
        to: str,
        may: Sequence[Any],
        devices: Sequence[Any] | None = ...,
        paths: Sequence[Any] | None = ...,
        where: Mapping[str, Any] | None = ...,
        reveal: bool | None = ...,
        ttl_s: int | str | None = ...,
        uses: int | str | None = ...,
        bytes_max: int | str | None = ...,
        free: bool | None = ...,
    ) -> R:
        """
        Allow a user or group to run certain jobs on certain devices or paths. The holder logs in
        and sees only these devices or paths. A permit for a plug-in's job has neither. The members
        of a group see each other's jobs. A permit outlasts its issuer. Returns `{permit, to, may,
        devices, by, until, uses}`, and `paths`, `reveal` and any `bytes_max` for a permit with
        paths.

        Args:
            to: a user, or group:g for a group of users
            may: for devices: device_status, device_reboot[/maintenance or /network],
                device_power[/TO], device_run[/PROGRAM], firmware_update; for paths: config_get,
                config_set, config_merge, config_delete, config_log, config_diff, config_blame,
                config_undo, config_schema_set/secrets, template_servers, cluster_diff,
                cluster_apply, or team for all but config_diff; for a group's paths: owner; for the
                path app: cluster_export; or the jobs of plug-ins
            devices: the devices that the permit covers: any selector except `failed:JOB`
            paths: paths below `app`, in place of `devices`
            where: for a plug-in's job: the value, or the list of values, that each of these
                parameters must have, such as {service: shop, env: [dev, staging]}
            reveal: let config_get return the secrets at `paths` (default: false)
            ttl_s: seconds for which the permit is valid (default: until it is revoked)
            uses: how many devices the holder may run actions on (default: no limit)
            bytes_max: the size to which the holder may grow all `paths` together (default: no
                limit, and 4 MiB with owner)
            free: the calls that it covers need no approval (default: false)
        """
    def permit_list(
        self,
    ) -> R:
        """
        List the permits that are valid. Returns `[{permit, to, may, devices, by, until, uses}]`,
        where `uses` is the number of uses left. Users outside exaadm and auditor see their own
        permits, and owners those of their service users.
        """
    def permit_revoke(
        self, *,
        permit: int | str | None = ...,
        by: str | None = ...,
    ) -> R:
        """
        Revoke a permit. An action finishes on devices that have already received their first
        request. All other devices are declined. Returns the permit, unless it had already ended.

        Args:
            permit: the number of the permit, as listed by permit_list
            by: revoke all permits that this user has issued, and return them as a list
        """
    def plugin_add(
        self, *,
        file: str,
    ) -> R:
        """
        Install a plug-in, or another version of it. `tiebeam plugin add` uploads a directory and
        runs this job. A job that has begun keeps its version, and one that still waits ends in
        `conflict`. To go back, add the older file.

        Args:
            file: a tar archive in the bucket plugins
        """
    def plugin_info(
        self, *,
        plugin_name: str,
    ) -> R:
        """
        Show a plug-in's declaration, and which nodes can run it. `nodes` has for each node
        `can_run`, with the system `user` or the reason `why` not.

        Args:
            plugin_name: the plug-in's name
        """
    @overload
    def plugin_list(
        self: BuiltInJobs[JobResult],
    ) -> Result[list[str]]:
        """
        List the installed plug-ins. Returns their names. `job_list` has their jobs.
        """
    @overload
    def plugin_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]],
    ) -> Coroutine[Any, Any, Result[list[str]]]:
        """
        List the installed plug-ins. Returns their names. `job_list` has their jobs.
        """
    @overload
    def plugin_list(
        self: BuiltInJobs[Awaitable[JobResult]],
    ) -> Awaitable[Result[list[str]]]:
        """
        List the installed plug-ins. Returns their names. `job_list` has their jobs.
        """
    def plugin_remove(
        self, *,
        plugin_name: str,
    ) -> R:
        """
        Remove a plug-in. It is declined while a schedule runs one of its jobs. Jobs that have begun
        go on. The archive and the values below `app` stay.

        Args:
            plugin_name: the plug-in's name
        """
    def remote_volume_add(
        self, *,
        vol_type: str,
        url: str,
        remote_volume_name: str | None = ...,
        remote_volume_id: int | str | None = ...,
        credential: str | None = ...,
        username: str | None = ...,
        password: str | None = ...,
        s3_access_key: str | None = ...,
        s3_secret_key: str | None = ...,
        region: str | None = ...,
        authority: str | None = ...,
        passphrase: str | None = ...,
        owner: Any | None = ...,
        allowed_users: Any | None = ...,
        labels: Any | None = ...,
        options: Any | None = ...,
    ) -> R:
        """
        Add a remote volume: an S3 bucket or a directory. Databases can then be backed up to it, and
        `firmware_image_load` can read from `volume://NAME/…`. Returns `{name, id}`.

        Args:
            vol_type: the type of the volume: s3 or file ["s3", "file"]
            url: the URL of the volume: https://HOST/BUCKET, https://BUCKET.HOST or file:///…
            remote_volume_name: a new name (default: r plus its number)
            remote_volume_id: an unused number for the volume, from 10000
            credential: the credential that holds the access key and the secret key
            username: the access key, for a new credential
            password: the secret key, for a new credential
            s3_access_key: the same as `username`
            s3_secret_key: the same as `password`
            region: the region used to sign requests (default: that in Amazon's URL, or us-east-1)
            authority: the CA certificate for the server, in PEM format (default: the system's CA
                certificates)
            passphrase: encrypts the backups of databases; keep a copy outside the cluster (default:
                none)
            owner: accepted for ConfD's scripts, and ignored with a warning
            allowed_users: accepted for ConfD's scripts, and ignored with a warning
            labels: accepted for ConfD's scripts, and ignored with a warning
            options: accepted for ConfD's scripts, and ignored with a warning
        """
    def remote_volume_info(
        self, *,
        remote_volume_name: str | None = ...,
        remote_volume_id: int | str | None = ...,
    ) -> R:
        """
        Show a remote volume. Returns `{name, id, type, url, credential, region, authority,
        encrypted}`.

        Args:
            remote_volume_name: the volume's name
            remote_volume_id: the volume's number
        """
    def remote_volume_list(
        self,
    ) -> R:
        """
        List the remote volumes. Returns the names of the remote volumes.
        """
    def remote_volume_list_details(
        self,
    ) -> R:
        """
        Show all remote volumes. Returns the result of `remote_volume_info` for each volume.
        """
    def remote_volume_remove(
        self, *,
        remote_volume_name: str | None = ...,
        remote_volume_id: int | str | None = ...,
    ) -> R:
        """
        Remove a remote volume. The volume's files and its credential are kept. Databases stop
        archiving their WAL to it.

        Args:
            remote_volume_name: the volume's name
            remote_volume_id: the volume's number
        """
    def remote_volume_state(
        self, *,
        remote_volume_name: str | None = ...,
        remote_volume_id: int | str | None = ...,
    ) -> R:
        """
        Check whether a remote volume can be read. A node with a database lists the volume by
        pgBackRest. Returns `["Online"]`, or `["Offline"]` with the reason as a warning.

        Args:
            remote_volume_name: the volume's name
            remote_volume_id: the volume's number
        """
    def right_check(
        self, *,
        job: str,
        username: str | None = ...,
        params: Mapping[str, Any] | None = ...,
    ) -> R:
        """
        Check whether a user may run a job, and why. Runs the same check as a real call, and returns
        `{allowed: true, rule}` or `{allowed: false, why}`. `params` matters when users may run a
        job only for themselves or under a permit. An allowed call that needs an approval also gets
        `approvers`. An allowed `config_set` of a secret gets `secret_type`, such as `string`. Only
        root and members of exaadm may ask about another user.

        Args:
            job: the job's name
            username: the user to check (default: the caller)
            params: the job's parameters
        """
    def schedule_add(
        self, *,
        name: str,
        cron: str,
        job: str,
        params: Mapping[str, Any] | None = ...,
        zone: str | None = ...,
        start_within_s: int | str | None = ...,
        deadline_s: int | str | None = ...,
        paused: bool | None = ...,
    ) -> R:
        """
        Run a job by a cron pattern, or change such a schedule. Each run is a job of yours, so you
        can schedule only what you may run. A schedule that exists keeps each field that you do not
        give, and null resets one. Its `params` stay only with the same job. Secret parameters are
        encrypted, and `{secret: withheld}` keeps one of your own schedule. Returns `{next, times}`:
        the first due time in UTC, and the first three.

        Args:
            name: the schedule's name
            cron: minute, hour, day, month and weekday, such as '30 2 * * *'; six fields begin with
                the second; or @hourly, @daily, @weekly, @monthly, @yearly
            job: the name of the job to run
            params: that job's parameters, at most 4 KiB
            zone: a time zone such as Europe/Berlin (default: UTC)
            start_within_s: a run that cannot begin within this many seconds times out (default:
                3600)
            deadline_s: the deadline of each run, in seconds (default: that of the job)
            paused: whether the schedule is paused (default: false)
        """
    @overload
    def schedule_list(
        self: BuiltInJobs[JobResult], *,
        details: bool | None = ...,
    ) -> Result[list[outputs.Schedule]]:
        """
        List your schedules, or all of them for `exaadm`. Returns `[{name, cron, zone, job, params,
        user, paused, next, last}]`. `next` is the next due time in UTC. `last` is the newest run,
        as `{job, due, outcome}`.

        Args:
            details: also return `start_within_s` and `deadline_s` (default: false)
        """
    @overload
    def schedule_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        details: bool | None = ...,
    ) -> Coroutine[Any, Any, Result[list[outputs.Schedule]]]:
        """
        List your schedules, or all of them for `exaadm`. Returns `[{name, cron, zone, job, params,
        user, paused, next, last}]`. `next` is the next due time in UTC. `last` is the newest run,
        as `{job, due, outcome}`.

        Args:
            details: also return `start_within_s` and `deadline_s` (default: false)
        """
    @overload
    def schedule_list(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        details: bool | None = ...,
    ) -> Awaitable[Result[list[outputs.Schedule]]]:
        """
        List your schedules, or all of them for `exaadm`. Returns `[{name, cron, zone, job, params,
        user, paused, next, last}]`. `next` is the next due time in UTC. `last` is the newest run,
        as `{job, due, outcome}`.

        Args:
            details: also return `start_within_s` and `deadline_s` (default: false)
        """
    def schedule_pause(
        self, *,
        name: str,
    ) -> R:
        """
        Start no runs of a schedule until it is resumed. A run that has begun goes on. Only the
        owner and `exaadm` can pause it.

        Args:
            name: the schedule's name
        """
    def schedule_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Remove a schedule. A run that has begun goes on. Only the owner and `exaadm` can remove it.

        Args:
            name: the schedule's name
        """
    def schedule_resume(
        self, *,
        name: str,
        take_over: bool | None = ...,
    ) -> R:
        """
        Resume a paused schedule. The schedule counts from now, and makes up for no missed run.

        Args:
            name: the schedule's name
            take_over: become its owner, so that it runs with your rights (default: false)
        """
    def schedule_times(
        self, *,
        cron: str,
        zone: str | None = ...,
        after: str | None = ...,
        count: int | str | None = ...,
    ) -> R:
        """
        Show the next due times of a cron pattern. Returns the times in UTC. Use it to try a pattern
        before `schedule_add`.

        Args:
            cron: minute, hour, day, month and weekday, such as '30 2 * * *'; six fields begin with
                the second; or @hourly, @daily, @weekly, @monthly, @yearly
            zone: a time zone such as Europe/Berlin (default: UTC)
            after: a time with its zone (default: now)
            count: how many times, at most 100 (default: 5)
        """
    def service_list(
        self, *,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
    ) -> R:
        """
        List the services of nodes. Returns `{node: [{unit, load, active, sub, description}]}` with
        every service that systemd has loaded, whether or not it is running. If a list is too long
        for a record, its middle is left out and the job gives a warning.

        Args:
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
        """
    def service_restart(
        self, *,
        service: str,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        settle_s: int | str | None = ...,
    ) -> R:
        """
        Restart a service on nodes. Stops the service if it is running, starts it, waits for both
        steps, and then waits another `settle_s` seconds. A service that has failed by then counts
        as a failure. Returns the resulting state of the service on each node: `{node: {unit, load,
        active, sub, pid, exit_status, enabled, since, restarts}}`. If any node fails, the job fails
        and its message names the node. By default a tenth of the nodes restart the service at once,
        and the job stops when as many have failed. `batch: 100%` restarts it on all nodes at once.

        Args:
            service: the systemd unit, such as sshd, sshd.service or a name with any other suffix
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes restart it at once: a number or "20%" (default: 10%)
            stop_after_failures: start no more nodes after this many have failed (default: 10%, at
                most 5; with `batch` 1)
            settle_s: seconds after which the service must still be up, 0 to 3600 (default: 3)
        """
    def service_start(
        self, *,
        service: str,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
        settle_s: int | str | None = ...,
    ) -> R:
        """
        Start a service on nodes. Waits until systemd has started the service, and then another
        `settle_s` seconds. A service that has failed by then counts as a failure. A service that
        exited successfully, such as a oneshot, counts as started. Returns the resulting state of
        the service on each node: `{node: {unit, load, active, sub, pid, exit_status, enabled,
        since, restarts}}`. If any node fails, the job fails and its message names the node.

        Args:
            service: the systemd unit, such as sshd, sshd.service or a name with any other suffix
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
            settle_s: seconds after which the service must still be up, 0 to 3600 (default: 3)
        """
    def service_state(
        self, *,
        service: str,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
    ) -> R:
        """
        Show the state of a service on nodes. Returns `{node: {unit, load, active, sub, pid,
        exit_status, enabled, since, restarts}}` as systemd reports it. If a node does not know the
        service, the job fails, and the output still has the states from the other nodes.

        Args:
            service: the systemd unit, such as sshd, sshd.service or a name with any other suffix
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
        """
    def service_stop(
        self, *,
        service: str,
        nodes: int | str | Sequence[Any] | None = ...,
        timeout_s: int | str | None = ...,
        batch: int | str | None = ...,
        stop_after_failures: int | str | None = ...,
    ) -> R:
        """
        Stop a service on nodes. Waits until systemd has stopped the service. Returns the resulting
        state of the service on each node: `{node: {unit, load, active, sub, pid, exit_status,
        enabled, since, restarts}}`. If any node fails, the job fails and its message names the
        node.

        Args:
            service: the systemd unit, such as sshd, sshd.service or a name with any other suffix
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            timeout_s: the time limit per node in seconds, 1 to 3600 (default: 60)
            batch: how many nodes to run on at once, one group after another: a number or "20%"
                (default: all)
            stop_after_failures: start no more groups after this many nodes have failed; the
                remaining nodes are `not_run` (default: 1, but no limit in a job that only reads)
        """
    def settings_list(
        self, *,
        sections: Sequence[Any] | None = ...,
    ) -> R:
        """
        List the general settings. Returns `{section: {key: {value, default, type, allowed,
        description, name}}}`. `name` is `section.key`, as messages spell it. Use `general_settings`
        to change them. The settings of a single node, such as the address it listens on, are in
        that node's settings file.

        Args:
            sections: list only these sections, such as [jobs, ssl]
        """
    def st_volume_create(
        self, *,
        name: str,
        type: str,
        disk: str,
        size: int | str,
        nodes: int | str | Sequence[Any],
        redundancy: int | str,
        owner: Sequence[Any] | None = ...,
        block_size: Any | None = ...,
        labels: Any | None = ...,
        num_master_nodes: Any | None = ...,
        options: Any | None = ...,
        permissions: Any | None = ...,
        priority: Any | None = ...,
        shared: Any | None = ...,
        stripe_size: Any | None = ...,
    ) -> R:
        """
        Create a data volume for databases. Creates a directory of this name on the disk `disk` of
        each node. The node setting `databases.disks` names the disks. Returns the volume's id.

        Args:
            name: up to 63 letters, digits, _ and -
            type: the type of the volume: data ["data"]
            disk: a disk of the setting databases.disks
            size: the space that must be free on each node, such as 50 GiB; it is no quota
            nodes: the nodes that get the directory
            redundancy: 2: each commit waits for a standby; 1: it does not, and failover is manual
            owner: a user id and a group id, which are only recorded (default: [500, 500])
            block_size: accepted for ConfD's scripts, and ignored with a warning
            labels: accepted for ConfD's scripts, and ignored with a warning
            num_master_nodes: accepted for ConfD's scripts, and ignored with a warning
            options: accepted for ConfD's scripts, and ignored with a warning
            permissions: accepted for ConfD's scripts, and ignored with a warning
            priority: accepted for ConfD's scripts, and ignored with a warning
            shared: accepted for ConfD's scripts, and ignored with a warning
            stripe_size: accepted for ConfD's scripts, and ignored with a warning
        """
    def st_volume_decrease_redundancy(
        self, *,
        vname: str | None = ...,
        vid: int | str | None = ...,
        delta: int | str,
    ) -> R:
        """
        Lower the redundancy of a data volume. With 1, commits wait for no standby, and there is no
        automatic failover. The job is declined if a `strict` database needs the redundancy.

        Args:
            vname: the volume's name
            vid: the volume's id
            delta: the size of the change
        """
    def st_volume_delete(
        self, *,
        vname: str | None = ...,
        vid: int | str | None = ...,
    ) -> R:
        """
        Delete an empty data volume. The job is declined if a database uses the volume, or if its
        directory has entries on any node. Offline nodes keep their directory.

        Args:
            vname: the volume's name
            vid: the volume's id
        """
    def st_volume_increase_redundancy(
        self, *,
        vname: str | None = ...,
        vid: int | str | None = ...,
        delta: int | str,
    ) -> R:
        """
        Raise the redundancy of a data volume. From 2 on, the commits of the volume's databases wait
        for a standby. A database is protected once `db_info` says `failover_ready`.

        Args:
            vname: the volume's name
            vid: the volume's id
            delta: the size of the change
        """
    def st_volume_info(
        self, *,
        vname: str | None = ...,
        vid: int | str | None = ...,
    ) -> R:
        """
        Show a data volume. Returns `{id, name, type, state, size, redundancy, hdd_type, owner,
        group, volume_nodes}`. `state` is `DEGRADED` if one of its nodes is offline, else `ONLINE`.

        Args:
            vname: the volume's name
            vid: the volume's id
        """
    def st_volume_list(
        self,
    ) -> R:
        """
        List the data volumes. Returns the result of `st_volume_info` for each volume, ordered by
        id.
        """
    def template_apply(
        self, *,
        name: str,
        nodes: int | str | Sequence[Any] | None = ...,
        force: bool | None = ...,
    ) -> R:
        """
        Render a template's files on its nodes, and reload the service. All nodes render the files
        first, and any fault ends the job before a file is touched. Then one batch after another
        writes, checks, reloads and verifies. After a failure, every node gets its old files back.
        Returns `{node id: {result, error}}`, where `result` is changed, unchanged, failed, restored
        or not_run. Offline and suspended nodes are not_run. A dry run adds each node's `diff`.

        Args:
            name: the template's name
            nodes: which of the template's nodes (default: all)
            force: overwrite files that somebody else has written, and keep copies (default: false)
        """
    def template_list(
        self,
    ) -> R:
        """
        List the templates, their last rollouts and their drift. Returns `[{name, nodes, reads,
        files, auto, last, drift, stale}]`. `last` is `{job, outcome, finished}`. `drift` has, by
        node, the files that somebody has changed there. `stale` lists the nodes that no rollout has
        brought the present text and values. `config_get path: templates/NAME` shows a whole
        template.
        """
    def template_release(
        self, *,
        retry: bool | None = ...,
    ) -> R:
        """
        Let all servers take the cluster's values after a restore, or try them again. After a
        restore or recovery, `tiebeam render` keeps files that differ, because they may be newer
        than the values. This job ends that hold, also for servers that are off now. Set the newer
        values first. For nodes, run template_apply. A permit with `config_set` allows `retry`, for
        the servers that read its paths.

        Args:
            retry: only let failing servers try the present values again, and end no hold (default:
                false)
        """
    def template_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Remove a template. Its files stay on the nodes. For a reverted template, this gives up the
        files that a node could not revert.

        Args:
            name: the template's name
        """
    def template_servers(
        self, *,
        name: str | None = ...,
        path: str | None = ...,
        coverage: bool | None = ...,
    ) -> R:
        """
        List the servers that run `tiebeam render --watch`, and their states. Returns `[{template,
        host, user, state, error, seen, held_up_by}]`. `state` is current, behind, failing or gone.
        `held_up_by` is the host whose failure keeps a server from its turn. Each row is its user's
        own claim. The nodes keep the reports in memory, so servers may be missing for 45 s after a
        node is lost or has started.

        Args:
            name: only the servers of this template
            path: only the servers that read this path, or one above or below it
            coverage: return `{servers, unknown_for_s}`: servers may be missing for that long
                (default: false)
        """
    def template_set(
        self, *,
        name: str,
        files: Mapping[str, Any],
        reads: Sequence[Any] | None = ...,
        nodes: int | str | Sequence[Any] | None = ...,
        check: Sequence[Any] | None = ...,
        reload: Sequence[Any] | None = ...,
        verify: Sequence[Any] | None = ...,
        user: str | None = ...,
        batch: int | str | None = ...,
        auto: bool | None = ...,
        strict: bool | None = ...,
        timeout_s: int | str | None = ...,
    ) -> R:
        """
        Create or replace a template, from which nodes render files. `tiebeam template set FILE`
        runs this job. A text is Jinja, and sees `node` and what `reads` names. Paths and commands
        may have `{node}`, the node's name. The commands run under the node settings `exec`, and the
        files must lie below `files.allow`. Returns the diff. The plan of a dry run has `rollout`,
        with each node's diff or error.

        Args:
            name: the template's name
            files: `{PATH: {text, owner, group, mode}}`; only `text` is required
            reads: paths below app, nodes or devices
            nodes: which nodes: an id, a name, `label=value`, `group:g`, `all`, or a list of these;
                all if not given
            check: a command that tests the files; `{staged}` is the one new file before its rename
            reload: a command that makes the service read them
            verify: a command that tests the service
            user: the system user for the commands (default: the first of `exec.users`)
            batch: how many nodes change at once (default: 1)
            auto: roll out after each change of the values (default: true)
            strict: false: an undefined value in a filter, list or map only warns (default: true)
            timeout_s: the seconds that each command may take (default: 60)
        """
    def template_wait(
        self, *,
        job_id: str,
    ) -> R:
        """
        Wait for the rollouts of a change, and fail with them. You can wait for each job that you
        may see. If that job changed nothing, the last rollouts of the templates that it names, or
        that read its paths, count. Offline nodes and templates with `auto: false` are not awaited,
        and get a warning. Servers with `tiebeam render --watch` that read a changed path are
        awaited, unless they are gone. Returns `{template: {job, result}}`, where `result` is ok,
        failed or not_run.

        Args:
            job_id: the job that made the change
        """
    @overload
    def token_create(
        self: BuiltInJobs[JobResult], *,
        name: str,
        username: str | None = ...,
        ttl_s: int | str | None = ...,
    ) -> Result[outputs.NewToken]:
        """
        Create an API token, with which a program logs in as a user. Returns `{id, name, user,
        issuer, expires, last_used, token}`. The token is shown only to you, for 10 minutes, and
        only its hash is stored. It has the user's rights, but cannot create tokens, set passwords
        or open the console. Only exaadm may name another user, and an owner the team's service
        users.

        Args:
            name: the token's name, such as ci
            username: the token's user (default: the caller)
            ttl_s: seconds for which it is valid, or 0 for ever (default: 90 days)
        """
    @overload
    def token_create(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        name: str,
        username: str | None = ...,
        ttl_s: int | str | None = ...,
    ) -> Coroutine[Any, Any, Result[outputs.NewToken]]:
        """
        Create an API token, with which a program logs in as a user. Returns `{id, name, user,
        issuer, expires, last_used, token}`. The token is shown only to you, for 10 minutes, and
        only its hash is stored. It has the user's rights, but cannot create tokens, set passwords
        or open the console. Only exaadm may name another user, and an owner the team's service
        users.

        Args:
            name: the token's name, such as ci
            username: the token's user (default: the caller)
            ttl_s: seconds for which it is valid, or 0 for ever (default: 90 days)
        """
    @overload
    def token_create(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        name: str,
        username: str | None = ...,
        ttl_s: int | str | None = ...,
    ) -> Awaitable[Result[outputs.NewToken]]:
        """
        Create an API token, with which a program logs in as a user. Returns `{id, name, user,
        issuer, expires, last_used, token}`. The token is shown only to you, for 10 minutes, and
        only its hash is stored. It has the user's rights, but cannot create tokens, set passwords
        or open the console. Only exaadm may name another user, and an owner the team's service
        users.

        Args:
            name: the token's name, such as ci
            username: the token's user (default: the caller)
            ttl_s: seconds for which it is valid, or 0 for ever (default: 90 days)
        """
    @overload
    def token_list(
        self: BuiltInJobs[JobResult],
    ) -> Result[list[outputs.Token]]:
        """
        List the API tokens that are valid. Returns `[{id, name, user, issuer, expires,
        last_used}]`. `last_used` is noted once an hour. Users outside exaadm see their own tokens,
        and owners those of their service users.
        """
    @overload
    def token_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]],
    ) -> Coroutine[Any, Any, Result[list[outputs.Token]]]:
        """
        List the API tokens that are valid. Returns `[{id, name, user, issuer, expires,
        last_used}]`. `last_used` is noted once an hour. Users outside exaadm see their own tokens,
        and owners those of their service users.
        """
    @overload
    def token_list(
        self: BuiltInJobs[Awaitable[JobResult]],
    ) -> Awaitable[Result[list[outputs.Token]]]:
        """
        List the API tokens that are valid. Returns `[{id, name, user, issuer, expires,
        last_used}]`. `last_used` is noted once an hour. Users outside exaadm see their own tokens,
        and owners those of their service users.
        """
    def token_revoke(
        self, *,
        name: str,
        username: str | None = ...,
        cancel_jobs: bool | None = ...,
    ) -> R:
        """
        Revoke an API token. Each node refuses the token, and ends its connections, once it has this
        change. A node that is cut off from the master still serves files to it, unless it has the
        setting `files.private_needs_master`. The warnings name the token's waiting jobs.

        Args:
            name: the token's name, such as ci
            username: the token's user (default: the caller)
            cancel_jobs: cancel the token's jobs that have not begun, and pause its schedules
                (default: false)
        """
    def user_create(
        self, *,
        username: str,
        userid: int | str | None = ...,
        group: int | str | None = ...,
        password: str | None = ...,
        login_enabled: bool | None = ...,
        additional_groups: Sequence[Any] | None = ...,
        authorized_keys: Sequence[Any] | None = ...,
        encode_passwd: bool | None = ...,
        team: str | None = ...,
        trusts: Sequence[Any] | None = ...,
    ) -> R:
        """
        Create a user. Without `password`, the job returns `{one_time_secret, expires}`. The secret
        is shown only once. Give it to the user, who must set a password with it (in `tiebeam
        login`, in the console, or by the method `user_init`) within 72 hours. With an empty
        password or `*`, the user cannot log in by password. With `encode_passwd: false`, the
        password is an existing hash: either an argon2id PHC string, or a $5$, $6$ or $y$ crypt hash
        as in /etc/shadow, which is replaced at the first login. A hash that begins with `!` is
        locked, like `*`. The user's groups determine what the user may do.

        Args:
            username: the user's name: up to 64 lowercase letters, digits, _, -, . and @
            userid: a numeric id that no other user has, such as 1001 (default: an unused one)
            group: the name or id of the primary group, such as exausers
            password: the password, or its hash with encode_passwd: false
            login_enabled: whether the user may log in (default: true)
            additional_groups: additional groups, such as [monitor]
            authorized_keys: public keys, one string each
            encode_passwd: set to false if `password` is already a hash (default: true)
            team: make a service user of this team, named TEAM.NAME, which has only permits and API
                tokens
            trusts: the signed tokens that log in as this user, such as [{issuer: gitlab,
                project_id: 20}], or []
        """
    def user_delete(
        self, *,
        username: str,
        take_over: bool | None = ...,
    ) -> R:
        """
        Delete a user. The user's password and tokens stop working immediately. Jobs in the history
        keep the user's name. The user's running jobs continue, and waiting jobs are declined. The
        user root and the last administrator cannot be deleted. To lock a user out but keep the
        entry, use `user_modify` with `login_enabled: false`. The warnings name the permits,
        schedules and API tokens concerned.

        Args:
            username: the name of the user
            take_over: become the owner of the user's schedules, which then run with your rights
                (default: false)
        """
    @overload
    def user_info(
        self: BuiltInJobs[JobResult], *,
        username: str | None = ...,
        userid: int | str | None = ...,
    ) -> Result[outputs.User]:
        """
        Show a user. Returns `{name, id, group, additional_groups, login_enabled, authorized_keys,
        has_password}`. All users may see their own entry by `username`. Passwords are never shown.

        Args:
            username: the name of the user
            userid: the numeric id of the user
        """
    @overload
    def user_info(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        username: str | None = ...,
        userid: int | str | None = ...,
    ) -> Coroutine[Any, Any, Result[outputs.User]]:
        """
        Show a user. Returns `{name, id, group, additional_groups, login_enabled, authorized_keys,
        has_password}`. All users may see their own entry by `username`. Passwords are never shown.

        Args:
            username: the name of the user
            userid: the numeric id of the user
        """
    @overload
    def user_info(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        username: str | None = ...,
        userid: int | str | None = ...,
    ) -> Awaitable[Result[outputs.User]]:
        """
        Show a user. Returns `{name, id, group, additional_groups, login_enabled, authorized_keys,
        has_password}`. All users may see their own entry by `username`. Passwords are never shown.

        Args:
            username: the name of the user
            userid: the numeric id of the user
        """
    def user_issuer_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Stop accepting an issuer's tokens. Also removes the trusts that name it, and ends the open
        calls of its tokens.

        Args:
            name: the issuer's name
        """
    def user_issuer_set(
        self, *,
        name: str,
        issuer: str | None = ...,
        keys: str | None = ...,
        teams: Mapping[str, Any] | None = ...,
        authority: str | None = ...,
    ) -> R:
        """
        Accept the signed tokens of Kubernetes, GitLab or GitHub. Contacts no server, and lets
        nobody in until a user's `trusts` name the issuer. While `issuer` is the same, a setting
        that you do not give stays, and null resets it. `config get sign_on/issuers` shows them.

        Args:
            name: the name by which trusts refer to it
            issuer: the claim `iss` of its tokens, such as https://gitlab.example.org
            keys: its public keys as a JSON Web Key Set (default: each node reads them by discovery)
            teams: the teams that may trust it, each with the claims that its tokens must have
            authority: the server's CA certificate, in PEM format (default: the system's CA
                certificates)
        """
    def user_ldap_remove(
        self,
    ) -> R:
        """
        Stop logins by LDAP. Disables all users from the directory. The warnings name the permits,
        schedules and API tokens concerned.
        """
    def user_ldap_set(
        self, *,
        urls: Sequence[Any],
        base: str,
        bind_dn: str,
        password: str,
        groups: Mapping[str, Any],
        user_attribute: str | None = ...,
        filter: str | None = ...,
        authority: str | None = ...,
        recheck_s: int | str | None = ...,
        release: Sequence[Any] | None = ...,
    ) -> R:
        """
        Let people log in with the password of an LDAP directory. Contacts no server:
        `user_ldap_test` does that. While `base` is the same, an optional setting that you do not
        give stays, and null resets it. The external groups are DNs. Somebody in none of them cannot
        log in.

        Args:
            urls: the servers, such as [ldaps://dc1, ldaps://dc2]. ldap:// uses StartTLS
            base: the DN below which people are searched
            bind_dn: the account that searches
            password: the password of `bind_dn`
            groups: each group of the cluster, with the list of external groups whose members get it
            user_attribute: the attribute that has the login name. Active Directory's is
                sAMAccountName (default: uid)
            filter: a filter that people must also match, such as (objectClass=person)
            authority: the server's CA certificate, in PEM format (default: the system's CA
                certificates)
            recheck_s: seconds between two checks for people who have left (default: 300)
            release: the external users whom the next login of their name takes over: names, or
                source:ldap or source:oidc for all users from there
        """
    def user_ldap_test(
        self, *,
        username: str | None = ...,
    ) -> R:
        """
        Ask each LDAP server, and look a person up. Returns `[{url, error, missing_groups}]`, as the
        master sees it. With `username`, a row also has `dn`, `groups`, and the `refusal` that the
        right password would get. The job fails if a server fails.

        Args:
            username: a login name to look up
        """
    @overload
    def user_list(
        self: BuiltInJobs[JobResult],
    ) -> Result[dict[str, outputs.User]]:
        """
        List the users. Returns one entry per user, by name: `{name, id, group, additional_groups,
        login_enabled, authorized_keys, has_password}`. An owner gets the team's service users,
        which have `team`.
        """
    @overload
    def user_list(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]],
    ) -> Coroutine[Any, Any, Result[dict[str, outputs.User]]]:
        """
        List the users. Returns one entry per user, by name: `{name, id, group, additional_groups,
        login_enabled, authorized_keys, has_password}`. An owner gets the team's service users,
        which have `team`.
        """
    @overload
    def user_list(
        self: BuiltInJobs[Awaitable[JobResult]],
    ) -> Awaitable[Result[dict[str, outputs.User]]]:
        """
        List the users. Returns one entry per user, by name: `{name, id, group, additional_groups,
        login_enabled, authorized_keys, has_password}`. An owner gets the team's service users,
        which have `team`.
        """
    def user_modify(
        self, *,
        username: str,
        group: int | str | None = ...,
        login_enabled: bool | None = ...,
        additional_groups: Sequence[Any] | None = ...,
        authorized_keys: Sequence[Any] | None = ...,
        take_over: bool | None = ...,
        add_groups: Sequence[Any] | None = ...,
        remove_groups: Sequence[Any] | None = ...,
        trusts: Sequence[Any] | None = ...,
    ) -> R:
        """
        Change a user's groups, keys or login. Fields that you do not give are unchanged, and a list
        replaces the entire stored list. Any change revokes the user's bearer tokens immediately.
        Running jobs continue, and waiting jobs are declined if the user no longer has the right to
        run them. The last administrator cannot be disabled or removed from exaadm, and only root
        can change root. The warnings name the permits, schedules and API tokens concerned. A user
        from LDAP or OIDC can only be locked and unlocked. Returns the diff.

        Args:
            username: the name of the user
            group: the name or id of the new primary group
            login_enabled: whether the user may log in; false locks the user out
            additional_groups: the complete list of additional groups, or [] for none
            authorized_keys: the complete list of public keys, or [] for none
            take_over: become the owner of the user's schedules, which then run with your rights
                (default: false)
            add_groups: groups to add to the additional ones
            remove_groups: additional groups to remove
            trusts: the signed tokens that log in as this user, such as [{issuer: gitlab,
                project_id: 20}], or []
        """
    def user_oidc_remove(
        self,
    ) -> R:
        """
        Stop logins by OpenID Connect. Disables all users from the provider. The warnings name the
        permits and schedules concerned.
        """
    def user_oidc_set(
        self, *,
        issuer: str,
        client_id: str,
        client_secret: str,
        groups: Mapping[str, Any],
        scopes: Sequence[Any] | None = ...,
        name_claim: str | None = ...,
        groups_claim: str | None = ...,
        authority: str | None = ...,
        release: Sequence[Any] | None = ...,
    ) -> R:
        """
        Let people log in through an OpenID Connect provider. Contacts no server. While `issuer` is
        the same, an optional setting that you do not give stays, and null resets it. Returns
        `{redirect_uris}`, which you register at the provider. Somebody in none of the external
        groups cannot log in.

        Args:
            issuer: the provider's https URL, exactly as its discovery document has it
            client_id: the cluster's client id at the provider
            client_secret: that client's secret
            groups: each group of the cluster, with the list of external groups whose members get it
            scopes: the scopes to ask for. openid is always among them (default: [openid, profile])
            name_claim: the claim that has the user's name (default: preferred_username)
            groups_claim: the claim that has the groups, or a JSON pointer such as
                /realm_access/roles (default: groups)
            authority: the server's CA certificate, in PEM format (default: the system's CA
                certificates)
            release: the external users whom the next login of their name takes over: names, or
                source:ldap or source:oidc for all users from there
        """
    def user_passwd(
        self, *,
        username: str,
        password: str,
        encode_passwd: bool | None = ...,
    ) -> R:
        """
        Set a user's password. All users may set their own password, and only root may set root's.
        The job revokes the user's bearer tokens and one-time secret immediately. The password is
        hashed with argon2id before it is stored anywhere, and records show it as withheld. With
        `encode_passwd: false`, the password is an existing hash: either an argon2id PHC string, or
        a $5$, $6$ or $y$ crypt hash, which is replaced at the first login.

        Args:
            username: the name of the user
            password: the new password
            encode_passwd: set to false if `password` is already a hash (default: true)
        """
    def user_totp_remove(
        self, *,
        username: str,
    ) -> R:
        """
        Remove a user's second factor. Ends the user's sessions, and a pause after wrong codes. A
        member of `login.totp_groups` enrols again at the next login. API tokens may not run this
        job.

        Args:
            username: the name of the user
        """
    def vcenter_remove(
        self, *,
        name: str,
    ) -> R:
        """
        Remove a vCenter. Fails if the `host` field of a device refers to the vCenter.

        Args:
            name: the name of the vCenter
        """
    def vcenter_set(
        self, *,
        name: str,
        address: str | None = ...,
        credential: str | None = ...,
        pin: str | None = ...,
    ) -> R:
        """
        Register a vCenter, or change its fields. Afterwards, run `vcenter_sync` to match the
        vCenter's hosts to devices.

        Args:
            name: a name for the vCenter
            address: the host name or IP address, with an optional port
            credential: a credential stored with credential_set
            pin: the hash of the vCenter's public key, as sha256:… (default: the first key seen)
        """
    def vcenter_sync(
        self, *,
        vcenter: str,
    ) -> R:
        """
        Link the hosts of a vCenter to devices. Compares each host's UUID, and then its serial
        number, with the values that `device_trust` recorded. Returns the host lists `{linked, kept,
        ambiguous, unknown, summary}`.

        Args:
            vcenter: the name of a vCenter registered with vcenter_set
        """
    @overload
    def what_happened(
        self: BuiltInJobs[JobResult], *,
        about: str | None = ...,
        since: str | datetime | None = ...,
        until: str | datetime | None = ...,
        limit: int | str | None = ...,
        details: bool | None = ...,
        periods: bool | None = ...,
    ) -> Result[outputs.Report]:
        """
        Show what happened: a summary first, then every event in order. Returns `{answers, rows,
        left_out, from, to}`. Each row is `{time, kind, who, what, text, job, reason, count, log,
        record}`. Successful reads are not listed. `about` is a path (`app/web`), a job id, or the
        name of anything else. Its kind may come first, as in `node:n12`, `file:BUCKET[/PATH]` or
        `token:USER/NAME`. Without `since`, the job covers the last hour or, for a path, the entire
        history. It reads at most 200,000 records, and reports if there are more. If a time was
        corrected, `off_s` says how far ahead the clock was. Users who may not see all jobs see only
        their own, and the changes of a path whose log they may read.

        Args:
            about: a path, a job, or anything with a name, such as app/web, 11.951, n12 or
                schedule:report
            since: show only what happened at or after this RFC 3339 time
            until: show only what happened at or before this RFC 3339 time
            limit: how many of the newest rows to return, 1 to 1000 (default: 200)
            details: add `outcome`, `target`, `whole` and a `summary` without JSON to the rows of
                jobs
            periods: return only `{periods, to}`: when nodes were offline, master or primary in the
                last 7 days
        """
    @overload
    def what_happened(
        self: BuiltInJobs[Coroutine[Any, Any, JobResult]], *,
        about: str | None = ...,
        since: str | datetime | None = ...,
        until: str | datetime | None = ...,
        limit: int | str | None = ...,
        details: bool | None = ...,
        periods: bool | None = ...,
    ) -> Coroutine[Any, Any, Result[outputs.Report]]:
        """
        Show what happened: a summary first, then every event in order. Returns `{answers, rows,
        left_out, from, to}`. Each row is `{time, kind, who, what, text, job, reason, count, log,
        record}`. Successful reads are not listed. `about` is a path (`app/web`), a job id, or the
        name of anything else. Its kind may come first, as in `node:n12`, `file:BUCKET[/PATH]` or
        `token:USER/NAME`. Without `since`, the job covers the last hour or, for a path, the entire
        history. It reads at most 200,000 records, and reports if there are more. If a time was
        corrected, `off_s` says how far ahead the clock was. Users who may not see all jobs see only
        their own, and the changes of a path whose log they may read.

        Args:
            about: a path, a job, or anything with a name, such as app/web, 11.951, n12 or
                schedule:report
            since: show only what happened at or after this RFC 3339 time
            until: show only what happened at or before this RFC 3339 time
            limit: how many of the newest rows to return, 1 to 1000 (default: 200)
            details: add `outcome`, `target`, `whole` and a `summary` without JSON to the rows of
                jobs
            periods: return only `{periods, to}`: when nodes were offline, master or primary in the
                last 7 days
        """
    @overload
    def what_happened(
        self: BuiltInJobs[Awaitable[JobResult]], *,
        about: str | None = ...,
        since: str | datetime | None = ...,
        until: str | datetime | None = ...,
        limit: int | str | None = ...,
        details: bool | None = ...,
        periods: bool | None = ...,
    ) -> Awaitable[Result[outputs.Report]]:
        """
        Show what happened: a summary first, then every event in order. Returns `{answers, rows,
        left_out, from, to}`. Each row is `{time, kind, who, what, text, job, reason, count, log,
        record}`. Successful reads are not listed. `about` is a path (`app/web`), a job id, or the
        name of anything else. Its kind may come first, as in `node:n12`, `file:BUCKET[/PATH]` or
        `token:USER/NAME`. Without `since`, the job covers the last hour or, for a path, the entire
        history. It reads at most 200,000 records, and reports if there are more. If a time was
        corrected, `off_s` says how far ahead the clock was. Users who may not see all jobs see only
        their own, and the changes of a path whose log they may read.

        Args:
            about: a path, a job, or anything with a name, such as app/web, 11.951, n12 or
                schedule:report
            since: show only what happened at or after this RFC 3339 time
            until: show only what happened at or before this RFC 3339 time
            limit: how many of the newest rows to return, 1 to 1000 (default: 200)
            details: add `outcome`, `target`, `whole` and a `summary` without JSON to the rows of
                jobs
            periods: return only `{periods, to}`: when nodes were offline, master or primary in the
                last 7 days
        """
