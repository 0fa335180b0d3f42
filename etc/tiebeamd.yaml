# Node settings of tiebeamd. They are this node's own and are not replicated.
#
# Every key is listed with its default. To change one, remove the `#` before it and before its
# section. An unknown key is an error. Flags override environment variables, which override
# this file. SIGHUP makes tiebeamd read this file again, and log the changes that need
# a restart. Sizes are bytes or have a unit: 64KiB, 20GiB.

# ADDRESS:PORT where clients and other nodes connect. All traffic uses TLS on this
# port. 0.0.0.0 and [::] mean every address, and require `advertise` to be set.
# (needs a restart; TIEBEAMD_LISTEN)
#listen: "127.0.0.1:20003"

# HOST:PORT announced to clients and other nodes, if it differs from `listen`.
# (needs a restart; TIEBEAMD_ADVERTISE)
#advertise: null

# As the master, run no stored jobs, schedules, automatic jobs or feeds. New calls and
# databases still run. Use it on all voters if the masters die one after another.
# (changes live; TIEBEAMD_SAFE_MODE)
#safe_mode: false

#rpc:
  # How this node handles a call while it is not the master: `redirect` answers 302 with
  # the master's address, and `forward` passes the call on to the master.
  # (changes live; TIEBEAMD_RPC_ON_FOLLOWER)
#  on_follower: "redirect"

  # Origins (SCHEME://HOST[:PORT]) whose web pages may call this node. By default there
  # are none, so requests that a browser sends for such pages are refused.
  # (changes live; TIEBEAMD_RPC_ORIGINS)
#  origins: []

  # Names, without a port, accepted in `Host` besides the nodes' addresses and names.
  # (changes live; TIEBEAMD_RPC_HOSTS)
#  hosts: []

  # Whether callers of `values` may ask for an answer while there is no master. Without
  # one, this node does not learn that a token or a permit was revoked. The default is
  # true, unless `files.private_needs_master` is set.
  # (changes live; TIEBEAMD_RPC_STALE_READS)
#  stale_reads: null

#metrics:
  # ADDRESS:PORT of a plain HTTP listener for /metrics. It has no login, so use loopback
  # only.
  # (needs a restart; TIEBEAMD_METRICS_LISTEN)
#  listen: null

#console:
  # Whether this node serves /console/ to browsers.
  # (changes live; TIEBEAMD_CONSOLE_ENABLED)
#  enabled: true

  # Seconds without a click or a key press after which a console session ends.
  # (changes live; TIEBEAMD_CONSOLE_IDLE_S)
#  idle_s: 3600

#images:
  # ADDRESS:PORT of a plain HTTP listener from which BMCs fetch firmware images.
  # (needs a restart; TIEBEAMD_IMAGES_LISTEN)
#  listen: null

  # IP:PORT announced to BMCs, if they reach that listener through NAT.
  # (changes live; TIEBEAMD_IMAGES_ADVERTISE)
#  advertise: null

  # The only directory on this machine from which firmware_image_load may read.
  # (changes live; TIEBEAMD_IMAGES_FOLDER)
#  folder: null

#files:
  # The directory in which this node keeps a copy of each bucket, for its programs. It
  # must be outside the data directory. Under systemd the default is /var/cache/tiebeam.
  # (changes live; TIEBEAMD_FILES_FOLDER)
#  folder: null

  # ADDRESS:PORT of a second TLS port, which serves only the buckets to BucketFS clients.
  # (changes live; TIEBEAMD_FILES_LISTEN)
#  listen: null

  # The directories below which templates may write. Whoever may write into one such as
  # /etc/cron.d can run any program as root.
  # (changes live; TIEBEAMD_FILES_ALLOW)
#  allow: []

  # Refuse downloads from private buckets while there is no master. Without one, this
  # node does not learn that a token or a password was revoked.
  # (changes live; TIEBEAMD_FILES_PRIVATE_NEEDS_MASTER)
#  private_needs_master: false

#databases:
  # The directories in which volumes are created, by name: {disk1: /srv/tiebeam}.
  # A node without disks takes no database. A disk must be outside the data directory.
  # (needs a restart; TIEBEAMD_DATABASES_DISKS)
#  disks: {}

  # The system user that runs PostgreSQL, if the daemon runs as root.
  # (needs a restart; TIEBEAMD_DATABASES_USER)
#  user: "postgres"

  # Directories with PostgreSQL's programs. If empty: /usr/lib/postgresql/*/bin,
  # /usr/pgsql-*/bin and PATH.
  # (needs a restart; TIEBEAMD_DATABASES_PROGRAMS)
#  programs: []

  # Libraries that a database may preload, beside pg_stat_statements and auto_explain:
  # [pg_cron, pgaudit]. A library runs as the databases' system user.
  # (changes live; TIEBEAMD_DATABASES_LIBRARIES)
#  libraries: []

  # A PEM file with the certificate and chain that this node's PostgreSQL presents. It
  # is read again at each SIGHUP. By default each instance signs its own.
  # (changes live; TIEBEAMD_DATABASES_CERTIFICATE)
#  certificate: null

  # A PEM file with that certificate's key, without a passphrase, if it is another file.
  # (changes live; TIEBEAMD_DATABASES_KEY)
#  key: null

#exec:
  # Whether jobs may start programs on this node at all.
  # (changes live; TIEBEAMD_EXEC_ENABLED)
#  enabled: false

  # The programs that may be started, as absolute paths. Nothing else is ever started.
  # (changes live; TIEBEAMD_EXEC_ALLOW)
#  allow: []

  # The operating system users that programs may run as. The first one is the default.
  # Nothing runs as uid 0 unless `root` is named here.
  # (changes live; TIEBEAMD_EXEC_USERS)
#  users: ["nobody"]

  # The plug-ins that may run, as NAME or NAME:USER, where * is any name. The default
  # user is nobody. An entry lets the administrators run any program as its user.
  # (changes live; TIEBEAMD_EXEC_PLUGINS)
#  plugins: []

  # Maximum output kept per command. Further output is dropped and counted.
  # (changes live; TIEBEAMD_EXEC_OUTPUT_BYTES_MAX)
#  output_bytes_max: "16MiB"

#log:
  # The minimum level of the daemon's own log: error, warn, info, debug or trace.
  # (changes live; TIEBEAMD_LOG_LEVEL)
#  level: "info"

  # The format of log lines on standard error: `text` or `json`.
  # (needs a restart; TIEBEAMD_LOG_FORMAT)
#  format: "text"

#history:
  # Maximum size of the history. Warns at 80 %. Above the limit, the oldest records are
  # deleted, and those of reads go first.
  # (changes live; TIEBEAMD_HISTORY_BYTES_MAX)
#  bytes_max: "20GiB"

  # Whether jobs/ has a file for each job. `tiebeam file` works without them.
  # (needs a restart; TIEBEAMD_HISTORY_JOB_FILES)
#  job_files: true

  # The number of days that jobs/ keeps, with their lines of the hash chains. The history
  # itself is not affected. With 0, a day stays as long as its records.
  # (needs a restart; TIEBEAMD_HISTORY_CHAIN_DAYS)
#  chain_days: 0

#disk:
  # If the data directory has less free space than this, jobs that change something are
  # refused as too_busy. Reads still work, and running jobs can finish.
  # (changes live; TIEBEAMD_DISK_FREE_BYTES_MIN)
#  free_bytes_min: "1GiB"

  # The same limit as a percentage of the file system. The larger of the two applies.
  # (changes live; TIEBEAMD_DISK_FREE_PERCENT_MIN)
#  free_percent_min: 0

  # Size of the file `reserve` in the data directory, or 0 for none. When free space
  # falls below half this size, the reserve is released to finish work and truncate the
  # log.
  # (changes live; TIEBEAMD_DISK_RESERVE_BYTES)
#  reserve_bytes: "64MiB"

#unix_socket:
  # The operating system group that may connect to tiebeam.sock.
  # (needs a restart; TIEBEAMD_UNIX_SOCKET_GROUP)
#  group: "tiebeam"

  # Whether root on another node's socket counts as the cluster's `root` on this node.
  # (changes live; TIEBEAMD_UNIX_SOCKET_REMOTE_ROOT)
#  remote_root: true

#peer:
  # NODE=HOST:PORT of nodes that have moved, for use when there is no master to run
  # node_modify. Remove the entries once the configuration has the new addresses.
  # (changes live; TIEBEAMD_PEER_ADDRESSES)
#  addresses: []

#raft:
  # Length of one tick of the replicated log in milliseconds. Must be the same on all
  # nodes.
  # (needs a restart; TIEBEAMD_RAFT_TICK_MS)
#  tick_ms: 50

  # Ticks without hearing from the master before a node starts an election. At least 3
  # heartbeats.
  # (needs a restart; TIEBEAMD_RAFT_ELECTION_TICKS)
#  election_ticks: 20

  # Ticks between two heartbeats from the master.
  # (needs a restart; TIEBEAMD_RAFT_HEARTBEAT_TICKS)
#  heartbeat_ticks: 4
