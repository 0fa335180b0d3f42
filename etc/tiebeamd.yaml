# Node settings of tiebeamd. They are this node's own and are not replicated.
#
# Every key stands here with its default; take the `#` away in front of a key (and of its
# section) to change it. An unknown key is an error. Flags win over environment variables,
# those over this file. SIGHUP makes tiebeamd read this file again; what needs a restart
# is then named in its log. Sizes are bytes or have a unit: 64KiB, 20GiB.

# ADDRESS:PORT where clients and peers connect: TLS, everything on one port.
# 0.0.0.0 and [::] mean every address; then `advertise` must be given.
# (needs a restart; TIEBEAMD_LISTEN)
#listen: "127.0.0.1:20003"

# HOST:PORT that clients and peers are told, if it is not what `listen` says.
# (needs a restart; TIEBEAMD_ADVERTISE)
#advertise: null

#rpc:
  # What this node does with a call while it is not the master: `redirect` answers 302
  # with the master's address, `forward` passes the call on to it.
  # (changes live; TIEBEAMD_RPC_ON_FOLLOWER)
#  on_follower: "redirect"

  # Origins (SCHEME://HOST[:PORT]) from which pages in a browser may call. None by
  # default: a request that a browser sends for a page is then refused.
  # (changes live; TIEBEAMD_RPC_ORIGINS)
#  origins: []

  # Names, without port, that `Host` may have beside the members' addresses and names.
  # (changes live; TIEBEAMD_RPC_HOSTS)
#  hosts: []

#metrics:
  # ADDRESS:PORT of a plain HTTP listener for /metrics without login; loopback only.
  # (needs a restart; TIEBEAMD_METRICS_LISTEN)
#  listen: null

#console:
  # Whether this node serves /console/ to browsers.
  # (changes live; TIEBEAMD_CONSOLE_ENABLED)
#  enabled: true

  # Seconds without a click or a key after which a session of the console ends.
  # (changes live; TIEBEAMD_CONSOLE_IDLE_S)
#  idle_s: 3600

#images:
  # ADDRESS:PORT of a plain HTTP listener from which BMCs fetch firmware images.
  # (needs a restart; TIEBEAMD_IMAGES_LISTEN)
#  listen: null

  # IP:PORT that BMCs are told, if they reach that listener through NAT.
  # (changes live; TIEBEAMD_IMAGES_ADVERTISE)
#  advertise: null

  # The only folder of this machine from which firmware_image_load reads.
  # (changes live; TIEBEAMD_IMAGES_FOLDER)
#  folder: null

#exec:
  # Whether jobs may start programs on this node at all.
  # (changes live; TIEBEAMD_EXEC_ENABLED)
#  enabled: false

  # The programs that may be started, as absolute paths. Nothing else is ever started.
  # (changes live; TIEBEAMD_EXEC_ALLOW)
#  allow: []

  # The operating system's users that they may run as. The first one is the default.
  # Nothing runs as uid 0 unless `root` is named here.
  # (changes live; TIEBEAMD_EXEC_USERS)
#  users: ["nobody"]

  # Output that is kept of one command; what comes after it is dropped and counted.
  # (changes live; TIEBEAMD_EXEC_OUTPUT_BYTES_MAX)
#  output_bytes_max: "16MiB"

#log:
  # The least level of the daemon's own log: error, warn, info, debug or trace.
  # (changes live; TIEBEAMD_LOG_LEVEL)
#  level: "info"

  # The form of its lines on standard error: `text` or `json`.
  # (needs a restart; TIEBEAMD_LOG_FORMAT)
#  format: "text"

#history:
  # Bytes that the history may use; a warning at 80 %, beyond it the oldest records go.
  # (changes live; TIEBEAMD_HISTORY_BYTES_MAX)
#  bytes_max: "20GiB"

#disk:
  # With less free space than this below the data folder, jobs that change something are
  # refused as too_busy; reading and finishing go on.
  # (changes live; TIEBEAMD_DISK_FREE_BYTES_MIN)
#  free_bytes_min: "1GiB"

  # The same in percent of the file system. The larger of both holds.
  # (changes live; TIEBEAMD_DISK_FREE_PERCENT_MIN)
#  free_percent_min: 5

  # Room that the file `reserve` holds below the data folder. When less than half of
  # it is free besides, it is given back, to finish and to cut the log; 0: none.
  # (changes live; TIEBEAMD_DISK_RESERVE_BYTES)
#  reserve_bytes: "64MiB"

#unix_socket:
  # The operating system's group that may connect to tiebeam.sock.
  # (needs a restart; TIEBEAMD_UNIX_SOCKET_GROUP)
#  group: "tiebeam"

  # Whether root at another member's socket counts as the cluster's `root` here.
  # (changes live; TIEBEAMD_UNIX_SOCKET_REMOTE_ROOT)
#  remote_root: true

#peer:
  # ADDRESS:PORT of a second port, for members only. (Not in this version.)
  # (needs a restart; TIEBEAMD_PEER_LISTEN)
#  listen: null

  # NODE=HOST:PORT of members that have moved, for when no master is left who could run
  # node_modify. Take the entries out again once the configuration has the new addresses.
  # (needs a restart; TIEBEAMD_PEER_ADDRESSES)
#  addresses: []

#raft:
  # One tick of the replicated log in milliseconds. The same on all members.
  # (needs a restart; TIEBEAMD_RAFT_TICK_MS)
#  tick_ms: 50

  # Ticks without a word of the master until a member campaigns; at least 3 heartbeats.
  # (needs a restart; TIEBEAMD_RAFT_ELECTION_TICKS)
#  election_ticks: 20

  # Ticks between two words of the master.
  # (needs a restart; TIEBEAMD_RAFT_HEARTBEAT_TICKS)
#  heartbeat_ticks: 4
